//! Options of the automatic compaction, with the names and forms of etcd.

use super::parse_duration;
use std::time::Duration;
use synod_runtime::config::InvalidValue;
use synod_service::member::maintenance::Retention;

/// Unit of the history that automatic compaction keeps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CompactionMode {
    /// The history of a period.
    #[default]
    Periodic,
    /// A number of revisions.
    Revision,
}

/// Parses the retention. `0` means that there is no automatic compaction. A period without a unit is in
/// hours.
pub(crate) fn parse_retention(mode: CompactionMode, text: &str) -> Result<Option<Retention>, InvalidValue> {
    let number = text.parse::<u32>();
    if number == Ok(0) {
        return Ok(None);
    }
    Ok(Some(match mode {
        CompactionMode::Revision => {
            let count = number.map_err(|_| {
                InvalidValue(format!(
                    "{text:?} is not a number of revisions, such as 1000, which the mode requires"
                ))
            })?;
            Retention::Revisions(count.into())
        }
        CompactionMode::Periodic => {
            let period = match number {
                Ok(hours) => Duration::from_secs(u64::from(hours) * 3600),
                Err(_) => parse_duration(text)?,
            };
            if period < Duration::from_secs(1) {
                return Err(InvalidValue(format!(
                    "{text:?} is too short: use at least 1s, or 0 for no compaction"
                )));
            }
            Retention::Period(period)
        }
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retentions_have_the_forms_of_etcd() {
        use CompactionMode::{Periodic, Revision};
        let seconds = |seconds| Ok(Some(Retention::Period(Duration::from_secs(seconds))));
        for (mode, text, expected) in [
            (Periodic, "0", Ok(None)),
            (Revision, "0", Ok(None)),
            (Periodic, "2", seconds(7200)),
            (Periodic, "30m", seconds(1800)),
            (Revision, "1000", Ok(Some(Retention::Revisions(1000)))),
        ] {
            assert_eq!(parse_retention(mode, text), expected, "{mode:?} {text}");
        }
        for (mode, text) in [(Revision, "1h"), (Revision, "-1"), (Periodic, "soon"), (Periodic, "1ms")] {
            assert!(parse_retention(mode, text).is_err(), "{mode:?} {text}");
        }
    }
}
