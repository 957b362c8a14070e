//! A moment in the history as users type it: a revision, or a time.

use base::text::{self, Period, Zone};
use proto::kvdpb::Moment;

/// For the help of commands that take one.
pub(crate) const ABOUT_MOMENTS: &str =
    "A moment is a revision, or a time such as 14:30, '2027-03-01 14:30', 'yesterday
9:00', 2027-03-01T14:30:05+01:00 or '10m ago'. A time without a zone is local.";

#[derive(Clone, Copy, Debug)]
pub(crate) enum When {
    Revision(i64),
    Time(Period),
}

impl When {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        match text.trim().parse() {
            Ok(revision @ 1..) => Ok(Self::Revision(revision)),
            Ok(_) => Err("the first revision is 1".to_owned()),
            Err(_) => text::parse_time(text, Zone::Local, text::now_ms())
                .map(Self::Time)
                .map_err(|why| format!("it is no revision, and a time {why}")),
        }
    }

    /// Like [`Self::parse`], for a moment that has to be over.
    pub(crate) fn parse_past(text: &str) -> Result<Self, String> {
        match Self::parse(text)? {
            Self::Time(Period { first_ms, .. }) if first_ms > text::now_ms() => Err(format!(
                "{} is in the future; add the day, as in 'yesterday 14:30'",
                text::format_time(first_ms, Zone::Local)
            )),
            when => Ok(when),
        }
    }

    /// The moment before the revision, or before the day, minute or second begins.
    pub(crate) fn before(self) -> Moment {
        match self {
            Self::Revision(revision) => after_revision((revision - 1).max(1)),
            Self::Time(period) => at_time(period.first_ms - 1),
        }
    }

    /// The moment after the revision, or after the first second: 14:30 is 14:30:00, and includes the
    /// changes that are shown with that time.
    pub(crate) fn at(self) -> Moment {
        match self {
            Self::Revision(revision) => after_revision(revision),
            Self::Time(period) => at_time(period.last_ms.min(period.first_ms + 999)),
        }
    }

    /// The moment after the revision, or after the whole day, minute or second.
    pub(crate) fn end(self) -> Moment {
        match self {
            Self::Revision(revision) => after_revision(revision),
            Self::Time(period) => at_time(period.last_ms),
        }
    }
}

pub(crate) fn after_revision(revision: i64) -> Moment {
    Moment { revision, time_ms: 0 }
}

fn at_time(time_ms: i64) -> Moment {
    Moment { revision: 0, time_ms }
}
