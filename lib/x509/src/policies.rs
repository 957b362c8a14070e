//! Certificate policies (RFC 5280, 6.1). Any policy is acceptable, so they matter only below an
//! authority that requires one: then a policy must run through the whole chain.

use std::collections::HashSet;

/// The identifier 2.5.29.32.0.
pub(crate) const ANY_POLICY: &[u8] = &[0x55, 0x1d, 0x20, 0x00];

/// What the extensions of one certificate say about policies. The numbers count the certificates that
/// may follow before a rule applies.
#[derive(Default)]
pub(crate) struct Policies {
    pub(crate) own: HashSet<Vec<u8>>,
    /// A policy of the issuer, and the name that it has below this certificate.
    pub(crate) mappings: Vec<(Vec<u8>, Vec<u8>)>,
    pub(crate) require_after: Option<u32>,
    pub(crate) forbid_mappings_after: Option<u32>,
    pub(crate) forbid_any_after: Option<u32>,
}

impl Policies {
    /// Returns the policies of this certificate that continue one of its issuer.
    pub(crate) fn continued<'a>(
        &'a self,
        above: &HashSet<&'a [u8]>,
        allows_any: bool,
    ) -> HashSet<&'a [u8]> {
        let own = self.own.iter().map(Vec::as_slice);
        let is_expected = |policy: &&[u8]| above.contains(policy) || above.contains(ANY_POLICY);
        let mut valid: HashSet<_> =
            own.clone().filter(|policy| *policy != ANY_POLICY).filter(is_expected).collect();
        if allows_any && own.clone().any(|policy| policy == ANY_POLICY) {
            valid.extend(above);
        }
        valid
    }

    /// Returns the policies that the next certificate can continue. None if a mapping is invalid.
    pub(crate) fn mapped<'a>(
        &'a self,
        valid: &HashSet<&'a [u8]>,
        allows_mappings: bool,
    ) -> Option<HashSet<&'a [u8]>> {
        let mut below = valid.clone();
        below.retain(|policy| self.mappings.iter().all(|(from, _)| from != policy));
        for (from, to) in self.mappings.iter().filter(|_| allows_mappings) {
            if from == ANY_POLICY || to == ANY_POLICY {
                return None;
            }
            if valid.contains(from.as_slice()) {
                below.insert(to);
            }
        }
        Some(below)
    }
}
