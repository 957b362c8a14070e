//! Valid chains of certificates, for the fuzz target `x509`.

use rcgen::{
    BasicConstraints, CertificateParams, CidrSubnet, DnType, ExtendedKeyUsagePurpose,
    GeneralSubtree, IsCa, Issuer, KeyPair, KeyUsagePurpose, NameConstraints,
};

/// Returns a chain of three for each kind of key. The presented certificate comes first.
pub(super) fn chains() -> Result<Vec<Vec<u8>>, rcgen::Error> {
    let kinds = [&rcgen::PKCS_ECDSA_P256_SHA256, &rcgen::PKCS_ECDSA_P384_SHA384];
    kinds.into_iter().map(chain).collect()
}

fn chain(kind: &'static rcgen::SignatureAlgorithm) -> Result<Vec<u8>, rcgen::Error> {
    let (root, root_key) = (authority("root"), KeyPair::generate_for(kind)?);
    let root_der = root.self_signed(&root_key)?;
    let (middle, middle_key) = (authority("intermediate"), KeyPair::generate_for(kind)?);
    let middle_der = middle.signed_by(&middle_key, &Issuer::new(root, root_key))?;
    let mut leaf = CertificateParams::new(["*.example.org", "10.0.0.1"].map(String::from))?;
    leaf.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ClientAuth, ExtendedKeyUsagePurpose::ServerAuth];
    let leaf_der =
        leaf.signed_by(&KeyPair::generate_for(kind)?, &Issuer::new(middle, middle_key))?;
    Ok([leaf_der, middle_der, root_der].iter().flat_map(|it| it.der().to_vec()).collect())
}

fn authority(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(1));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    let network = CidrSubnet::from_v4_prefix([10, 0, 0, 0], 8);
    params.name_constraints = Some(NameConstraints {
        permitted_subtrees: vec![
            GeneralSubtree::DnsName("example.org".to_owned()),
            GeneralSubtree::IpAddress(network),
        ],
        excluded_subtrees: vec![GeneralSubtree::DnsName("other.example.com".to_owned())],
    });
    params
}
