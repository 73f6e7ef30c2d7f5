//! Native functions for `zones.ts` that look up IANA time zones in the embedded database.

use crate::engine::text::Text;
use jiff::Timestamp;
use jiff::tz::{self, TimeZone};
use rquickjs::convert::List;
use rquickjs::function::Func;
use rquickjs::{Ctx, Object, Result};
use std::sync::LazyLock;

/// Seconds in 400 years, after which the calendar repeats.
const CALENDAR_CYCLE: i64 = 146_097 * 86_400;

/// The IANA name of the system time zone, from `TZ` or `/etc/localtime`. `None` if it is not in the
/// database.
static SYSTEM_ZONE: LazyLock<Option<String>> = LazyLock::new(|| {
    let setting = std::env::var("TZ").unwrap_or_else(|_| "/etc/localtime".to_owned());
    let setting = setting.trim_start_matches(':');
    // A path inside `zoneinfo/` contains the zone name. Any other file may be a symlink to such a
    // path.
    let is_link = setting.starts_with('/') && !setting.contains("zoneinfo/");
    let path = if is_link {
        std::fs::read_link(setting).ok()?
    } else {
        setting.into()
    };
    let found = path.to_str()?.rsplit("zoneinfo/").next()?;
    let found = name(Text(found.trim_start_matches("posix/").to_owned()))?;
    // `Factory` is the database's placeholder for an unconfigured time zone.
    (found != "Factory").then_some(found)
});

pub(super) fn install<'js>(_: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    native.set("zoneName", Func::from(name))?;
    native.set("zoneNames", Func::from(names))?;
    native.set("machineZoneName", Func::from(|| SYSTEM_ZONE.clone()))?;
    native.set("zoneAt", Func::from(offset_at))
}

/// Returns a zone name with its canonical capitalization, or `None` if the zone is unknown.
fn name(Text(name): Text) -> Option<String> {
    TimeZone::get(&name).ok()?.iana_name().map(str::to_owned)
}

fn names() -> Vec<String> {
    let names = tz::db().available();
    names.map(|name| name.as_str().to_owned()).collect()
}

/// Returns `[offset in seconds, whether it is daylight saving time, abbreviation]` for a Unix time
/// in seconds.
fn offset_at(Text(name): Text, time: f64) -> Option<List<(i32, bool, String)>> {
    // `Date` supports years up to 275760, but jiff only up to 9999. No rules change that far from
    // the present, so map distant times into jiff's range.
    let time = match time as i64 {
        far_future if far_future > 10 * CALENDAR_CYCLE => {
            10 * CALENDAR_CYCLE + far_future % CALENDAR_CYCLE
        }
        time => time.max(-10 * CALENDAR_CYCLE),
    };
    let zone = TimeZone::get(&name).ok()?;
    let info = zone.to_offset_info(Timestamp::from_second(time).ok()?);
    let abbreviation = info.abbreviation().to_owned();
    Some(List((
        info.offset().seconds(),
        info.dst().is_dst(),
        abbreviation,
    )))
}
