//! The argument of a command that names a member: its ID, or with kvctl also its name.

use base::suggest::kvctl;
use proto::etcdserverpb::Member;

use crate::failure::Failure;
use crate::session::Session;
use crate::{go, program};

/// Number of digits from which a word is taken for an ID without a look at the names.
const ID_DIGITS_MIN: usize = 13;

pub(crate) struct MemberName<'a>(&'a str);

impl<'a> MemberName<'a> {
    pub(crate) fn new(word: &'a str) -> Self {
        Self(word)
    }

    /// Fails with `invalid_id` if the word can be neither an ID nor a name.
    pub(crate) fn parse(
        word: &'a str,
        invalid_id: impl FnOnce(String) -> Failure,
    ) -> Result<Self, Failure> {
        let may_be_name = !program::is_etcdctl() && !word.is_empty() && !word.starts_with("0x");
        match go::parse_uint(word) {
            Err(why) if !may_be_name => Err(invalid_id(why.to_string())),
            _ => Ok(Self(word)),
        }
    }

    /// Returns the ID. An ID need not be that of a member: the server refuses it then.
    pub(crate) async fn find(&self, session: &mut Session) -> Result<u64, Failure> {
        match go::parse_uint(self.0) {
            Ok(id) if program::is_etcdctl() || self.0.len() >= ID_DIGITS_MIN => Ok(id),
            _ => self.find_in(&session.members(false).await?.members),
        }
    }

    fn find_in(&self, members: &[Member]) -> Result<u64, Failure> {
        let (word, id) = (self.0, go::parse_uint(self.0).ok());
        let named: Vec<u64> = members.iter().filter(|it| it.name == word).map(|it| it.id).collect();
        match (id, &named[..]) {
            (Some(id), []) => Ok(id),
            (Some(id), _) if members.iter().any(|member| member.id == id) => Ok(id),
            (_, [id]) => Ok(*id),
            (_, []) => {
                let names = members.iter().map(|it| it.name.as_str()).filter(|it| !it.is_empty());
                Err(Failure::bad_arguments(format!(
                    "bad member ID or name {word:?}; pass one of {}, or an ID as '{}' prints it",
                    names.collect::<Vec<_>>().join(", "),
                    kvctl("member list")
                )))
            }
            (_, ids) => {
                let ids: Vec<String> = ids.iter().map(|id| format!("{id:x}")).collect();
                let ids = ids.join(" or ");
                Err(Failure::bad_arguments(format!(
                    "several members are named {word:?}; pass {ids}"
                )))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_counts_before_a_name_and_a_name_must_be_unique() {
        let members = [(0xa, "b"), (0xb, "cafe"), (0xc, "pi"), (0xd, "pi"), (0xe, "")]
            .map(|(id, name)| Member { id, name: name.into(), ..Member::default() });
        let find = |word| MemberName(word).find_in(&members).map_err(|it| it.text().to_owned());
        assert_eq!([find("b"), find("cafe"), find("e"), find("ff")], [0xb, 0xb, 0xe, 0xff].map(Ok));
        assert_eq!(find("pi").unwrap_err(), "several members are named \"pi\"; pass c or d");
        assert!(find("pj").unwrap_err().contains("pass one of b, cafe, pi, pi, or an ID"));
    }
}
