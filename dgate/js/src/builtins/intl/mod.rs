//! `Intl` in English: dates, time zones, numbers and lists.

mod zones;

use super::builtin::Builtin;

pub(super) const PARTS: &[Builtin] = &[
    part!("intl/currencies"),
    part!("intl/dates"),
    part!("intl/decimal"),
    part!("intl/intl").globals(&["Intl"]).hints(&["toLocale"]),
    part!("intl/lists"),
    part!("intl/locale"),
    part!("intl/numbers"),
    part!("intl/patterns"),
    part!("intl/relative"),
    part!("intl/units"),
    part!("intl/zone_names"),
    part!("intl/zones").natives(&[zones::install]),
];
