//! Cron expressions for module and backup schedules. Times are Unix timestamps in seconds,
//! evaluated in UTC.

use croner::parser::{CronParser, Seconds, Year};
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;

/// A parsed cron expression.
#[derive(Clone, Debug)]
pub struct Cron(croner::Cron);

/// Why a cron expression is rejected.
#[derive(Debug, thiserror::Error)]
pub enum CronError {
    #[error(
        "invalid cron expression `{text}` ({reason}): write minute, hour, day, month and weekday, such as `*/5 * * * *`"
    )]
    Syntax { text: String, reason: String },
    #[error("the cron expression `{0}` never fires: check its day and month")]
    NeverFires(String),
}

impl Cron {
    /// Parses an expression with five fields, or six with seconds first.
    ///
    /// # Errors
    /// The expression is invalid or can never fire.
    pub fn parse(text: &str) -> Result<Self, CronError> {
        let parser = CronParser::builder()
            .seconds(Seconds::Optional)
            .year(Year::Disallowed);
        let cron = parser
            .sloppy_ranges(true)
            .build()
            .parse(text)
            .map_err(|error| CronError::Syntax {
                text: text.to_owned(),
                reason: error.to_string().trim_end_matches('.').to_owned(),
            })?;
        match cron.find_next_occurrence(&DateTime::constant(2000, 1, 1, 0, 0, 0, 0), true) {
            Ok(_) => Ok(Self(cron)),
            Err(_) => Err(CronError::NeverFires(text.to_owned())),
        }
    }

    /// Returns the first time after `second` at which the schedule fires.
    pub fn next_after(&self, second: i64) -> Option<i64> {
        let time = Offset::UTC.to_datetime(Timestamp::from_second(second).ok()?);
        let next = self.0.find_next_occurrence(&time, false).ok()?;
        Some(Offset::UTC.to_timestamp(next).ok()?.as_second())
    }

    /// Returns whether the schedule fires at `second`.
    pub fn fires_at(&self, second: i64) -> bool {
        let time = Timestamp::from_second(second).map(|time| Offset::UTC.to_datetime(time));
        time.is_ok_and(|time| self.0.is_time_matching(&time).unwrap_or(false))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lists when a schedule fires during the first week of 2026, which starts on a Thursday.
    fn times(text: &str) -> Vec<String> {
        let cron = Cron::parse(text).unwrap();
        let start = 1_767_225_600;
        let minutes = (0..7 * 24 * 60).map(|minute| start + 60 * minute);
        let shown = |at| {
            Timestamp::from_second(at)
                .unwrap()
                .strftime("%a %H:%M")
                .to_string()
        };
        minutes.filter(|at| cron.fires_at(*at)).map(shown).collect()
    }

    #[test]
    fn days_and_weekdays_follow_standard_cron() {
        for (text, expected) in [
            ("0 12 * * 0", &["Sun 12:00"][..]),
            ("0 12 * * 7", &["Sun 12:00"]),
            ("0 12 * * 1", &["Mon 12:00"]),
            ("0 0 6 ? * fri", &["Fri 06:00"]),
            ("0 7 * * 4-5", &["Thu 07:00", "Fri 07:00"]),
            ("1 1 1 1 tue", &["Thu 01:01", "Tue 01:01"]),
            ("10/25 9 2 * *", &["Fri 09:10", "Fri 09:35"]),
        ] {
            assert_eq!(times(text), expected, "{text}");
        }
    }

    #[test]
    fn five_fields_fire_in_the_first_second_of_a_minute_only() {
        let cron = Cron::parse("* * * * *").unwrap();
        assert_eq!(
            (0..120).filter(|at| cron.fires_at(*at)).collect::<Vec<_>>(),
            [0, 60]
        );
    }

    #[test]
    fn the_error_names_the_expression() {
        for text in [
            "",
            "61 * * * *",
            "* * * *",
            "* * * * * * *",
            "*/0 * * * *",
            "0 0 30 2 *",
            "ü * * * *",
        ] {
            assert!(
                Cron::parse(text)
                    .unwrap_err()
                    .to_string()
                    .contains(&format!("`{text}`")),
                "{text}"
            );
        }
        assert!(Cron::parse("0 0 29 2 *").is_ok());
    }
}
