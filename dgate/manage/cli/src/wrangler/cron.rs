//! Translates Cloudflare cron expressions. Weekday 1 is Sunday on Cloudflare, but Monday in DGate.

/// Returns the equivalent DGate expression.
pub(super) fn translate(expression: &str) -> String {
    let fields: Vec<_> = expression.split_whitespace().collect();
    let [minute, hour, day, month, weekdays] = fields[..] else {
        return expression.to_owned();
    };
    let weekdays: Vec<_> = weekdays.split(',').map(translate_item).collect();
    format!("{minute} {hour} {day} {month} {}", weekdays.join(","))
}

/// Translates a weekday item such as `2-6`, `2#1`, `6L` or `1/2`. The number after `/` or `#` is
/// not a weekday.
fn translate_item(item: &str) -> String {
    let (days, suffix) = item.split_at(item.find(['/', '#']).unwrap_or(item.len()));
    let decrement_weekday = |c: char| match c {
        '1'..='7' => char::from(c as u8 - 1),
        _ => c,
    };
    let days: String = days.chars().map(decrement_weekday).collect();
    // Close the range, because an open one would reach 7, which is also Sunday.
    if suffix.starts_with('/') && days.parse::<u8>().is_ok() {
        return format!("{days}-6{suffix}");
    }
    days + suffix
}

#[cfg(test)]
mod tests {
    use super::translate;

    #[test]
    fn weekdays_keep_their_meaning() {
        for (cloudflare, dgate) in [
            ("*/5 1 1 1 *", "*/5 1 1 1 *"),
            ("0 9 * * 1", "0 9 * * 0"),
            ("0 9 * * 2-6,7", "0 9 * * 1-5,6"),
            ("0 9 * * 2#1", "0 9 * * 1#1"),
            ("0 9 * * 2/2", "0 9 * * 1-6/2"),
            ("0 9 * * 6L", "0 9 * * 5L"),
            ("0 9 * * mon-fri", "0 9 * * mon-fri"),
        ] {
            assert_eq!(translate(cloudflare), dgate);
        }
    }
}
