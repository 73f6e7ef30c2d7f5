//! Tests of values that depend on the time zone or locale. The expected values match Node.js.

use super::modules_bundle;
use dgate_tests::client::get;
use dgate_tests::process::{Process, TestDir};
use serde_json::{Value, json};

/// A gateway with two workers, on a machine with this `TZ`.
fn serve(zone: &str, source: &str) -> Process {
    serve_with_api(zone, source, "auto")
}

fn serve_with_api(zone: &str, source: &str, api: &str) -> Process {
    let config = json!({
        "version": 1,
        "proxy": {"listen": "127.0.0.1:0", "workers": 2},
        "admin": {"listen": "127.0.0.1:0"},
        "log": {"format": "json"},
        "resources": modules_bundle(&[("m", source, json!({"api": api, "limits": {"cpu": "5s"}}))], None),
    });
    let dir = TestDir::new().env("TZ", zone);
    dir.file("dgate.yaml", &config.to_string()).serve(&[])
}

/// The JSON result of this handler body in a time zone.
async fn value_in(zone: &str, body: &str) -> Value {
    let source = format!("export function requestHandler() {{ {body} }}");
    get(serve(zone, &source).addr(), "/m/").await.json()
}

/// New York's rules in POSIX format, which needs no time zone database.
const EASTERN: &str = "EST5EDT,M3.2.0,M11.1.0";

#[tokio::test]
async fn uses_same_time_zone_in_intl_as_in_date() {
    let body = "const { timeZone } = Intl.DateTimeFormat().resolvedOptions();
        const dates = ['2024-01-05T23:30Z', '2024-07-05T23:30Z'].map((text) => new Date(text));
        const hours = (options) => dates.map((date) => Number(date.toLocaleString('en-GB', { hour: 'numeric', ...options })));
        return { timeZone, text: dates[1].toLocaleString(), dateHours: dates.map((date) => date.getHours()),
            intlHours: hours(), hoursInReportedZone: hours({ timeZone }) };";

    // Each row has the value of `TZ`, the zone that `Intl` reports, and the July date as a string.
    for (zone, name, text) in [
        ("JST-9", "+09:00", "7/6/2024, 8:30:00 AM"),
        (EASTERN, "Etc/Unknown", "7/5/2024, 7:30:00 PM"),
        (":Europe/Zurich", "Europe/Zurich", "7/6/2024, 1:30:00 AM"),
        ("No/Where", "UTC", "7/5/2024, 11:30:00 PM"),
    ] {
        let result = value_in(zone, body).await;
        assert_eq!(result["intlHours"], result["dateHours"], "{zone}");
        assert_eq!(result["hoursInReportedZone"], result["dateHours"], "{zone}");

        // Without a time zone database, the C library uses UTC.
        let lacks_zone_database = name == "Europe/Zurich"
            && !std::path::Path::new("/usr/share/zoneinfo/Europe/Zurich").exists();
        let expected = if lacks_zone_database {
            ["UTC", "7/5/2024, 11:30:00 PM"]
        } else {
            [name, text]
        };
        assert_eq!(json!([result["timeZone"], result["text"]]), json!(expected));
    }
}

/// In 2024, New York's clocks skip from 2:00 to 3:00 on 10 March, and go back from 2:00 to 1:00 on
/// 3 November. JavaScript counts months from 0.
#[tokio::test]
async fn converts_local_times_at_daylight_saving_changes() {
    let body = "class Own extends Date {}
        const set = new Date(2024, 2, 10);
        set.setHours(5);
        return {
            fromFields: new Date(2024, 2, 10, 5),
            fromSubclass: new Own(2024, 2, 10, 5),
            fromIsoText: new Date('2024-03-10T05:00'),
            fromEnglishText: new Date('Mar 10 2024 05:00'),
            fromSetter: set,
            fromTextWithOffset: new Date('2024-03-10T05:00-04:00'),
            inSkippedHour: new Date(2024, 2, 10, 2, 30),
            inRepeatedHour: new Date(2024, 10, 3, 1, 30),
            afterRepeatedHour: new Date(2024, 10, 3, 3),
            dateWithoutTime: new Date('2024-03-10'),
            invalid: new Date(NaN, 0),
            keepsClasses: set.constructor === Date && new Own() instanceof Own,
        };";
    let five_am_in_new_york = "2024-03-10T09:00:00.000Z";
    let expected = json!({
        "fromFields": five_am_in_new_york,
        "fromSubclass": five_am_in_new_york,
        "fromIsoText": five_am_in_new_york,
        "fromEnglishText": five_am_in_new_york,
        "fromSetter": five_am_in_new_york,
        "fromTextWithOffset": five_am_in_new_york,
        "inSkippedHour": "2024-03-10T07:30:00.000Z",
        "inRepeatedHour": "2024-11-03T05:30:00.000Z",
        "afterRepeatedHour": "2024-11-03T08:00:00.000Z",
        "dateWithoutTime": "2024-03-10T00:00:00.000Z",
        "invalid": null,
        "keepsClasses": true,
    });
    assert_eq!(value_in(EASTERN, body).await, expected);
}

#[tokio::test]
async fn uses_utc_in_worker() {
    let source = "export default { fetch() {
        const date = new Date(2024, 2, 10, 2, 30);
        const set = new Date(0);
        set.setHours(5);
        return Response.json([date, date.getHours(), date.getTimezoneOffset(), `${date}`, date.toLocaleString(),
            set, new Date('2024-07-01T05:00'), new Date('Jul 1 2024 05:00'), new Date('2024-07-01T05:00+02:00')]);
    } };";
    let expected = json!([
        "2024-03-10T02:30:00.000Z",
        2,
        0,
        "Sun Mar 10 2024 02:30:00 GMT+0000",
        "3/10/2024, 2:30:00 AM",
        "1970-01-01T05:00:00.000Z",
        "2024-07-01T05:00:00.000Z",
        "2024-07-01T05:00:00.000Z",
        "2024-07-01T03:00:00.000Z",
    ]);
    for zone in [EASTERN, "JST-9"] {
        let gateway = serve_with_api(zone, source, "workers");
        assert_eq!(get(gateway.addr(), "/m/").await.json(), expected, "{zone}");
    }
}

#[tokio::test]
async fn warns_once_about_each_of_first_eight_missing_locales() {
    // Supported locales, such as `en-GB`, `sv-SE` and `it` for sorting, cause no warning. `?many`
    // uses ten more missing locales, `qa` to `qj`, of which only three fit in the first eight.
    let source = "const early = new Intl.NumberFormat('fr-FR');
        export function requestHandler(ctx) {
            const date = new Date();
            for (const locale of ['de-DE', 'en-AU', 'en', 'en-GB', 'sv-SE', 'default', ['ja', 'en-US'], []]) date.toLocaleDateString(locale);
            date.toLocaleDateString('en-US-u-ca-hebrew');
            [1].toLocaleString('de-DE');
            'a'.localeCompare('b', 'it') + 'a'.localeCompare('b', 'da');
            if (ctx.url.search) for (const letter of 'abcdefghij') date.toLocaleDateString(`q${letter}`);
            return 'ok';
        }";
    let process = serve("UTC", source);

    // Repeated requests must not repeat a warning.
    for path in ["/m/", "/m/", "/m/", "/m/", "/m/last?many"] {
        assert_eq!(get(process.addr(), path).await.text(), "ok");
    }

    // The access log record of the last request follows all warnings.
    process.wait_for_line("/m/last");
    let output = process.output();
    let warnings = output
        .lines()
        .filter(|line| line.contains("WARN") && line.contains("does not have"));
    // A warning quotes the locale or calendar, and the JSON log escapes the quotes.
    let missing_locales: Vec<_> = warnings
        .filter_map(|line| line.split("\\\"").nth(1))
        .collect();
    assert_eq!(
        missing_locales,
        ["fr-FR", "de-DE", "en-AU", "hebrew", "da", "qa", "qb", "qc"]
    );
}
