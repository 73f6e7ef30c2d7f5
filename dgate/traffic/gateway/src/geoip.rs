//! Looks up the location and autonomous system of client IP addresses in the MaxMind databases
//! listed in `proxy.geoip_file`.

use dgate_core::internal::placeholder::GeoLocator;
use dgate_model::config::{Config, ConfigError};
use maxminddb::{PathElement, Reader};
use serde::de::DeserializeOwned;
use std::net::IpAddr;
use std::path::Path;

/// The GeoIP databases. They are loaded into memory, so lookups never block on disk and are
/// unaffected by file updates.
pub(super) struct Geoip(Vec<Reader<Vec<u8>>>);

impl Geoip {
    /// Loads the configured databases, or returns `None` if there are none. `source` is the
    /// configuration file, for error messages.
    pub(super) fn read(
        config: &Config,
        base: &Path,
        source: Option<&Path>,
    ) -> Result<Option<Self>, ConfigError> {
        let files = &config.proxy.geoip_file;
        if files.is_empty() {
            return Ok(None);
        }
        let mut databases = Vec::new();
        for (index, file) in files.iter().enumerate() {
            let path = base.join(file);
            let mut pointer = "/proxy/geoip_file".to_owned();
            if files.len() > 1 {
                pointer += &format!("/{index}");
            }
            let invalid = |cause: &str| {
                ConfigError::at(source, &pointer, format!("{}: {cause}", path.display()))
            };
            let bytes = std::fs::read(&path).map_err(|error| invalid(&error.to_string()))?;
            let database = Reader::from_source(bytes).map_err(|_| {
                invalid("not a MaxMind database: expected an unpacked `.mmdb` file")
            })?;
            databases.push(database);
        }
        Ok(Some(Self(databases)))
    }

    /// Returns the first of `fields` that is present, searching the databases in order.
    fn field<T: DeserializeOwned>(&self, ip: IpAddr, fields: &[&[PathElement<'_>]]) -> Option<T> {
        let mut records = self.0.iter().filter_map(|reader| reader.lookup(ip).ok());
        records.find_map(|record| {
            fields
                .iter()
                .find_map(|field| record.decode_path(field).ok()?)
        })
    }
}

// MaxMind and DB-IP nest their fields. IPinfo and ip-location-db have flat records.
impl GeoLocator for Geoip {
    fn country(&self, ip: IpAddr) -> Option<String> {
        use PathElement::Key;
        self.field(
            ip,
            &[
                &[Key("country"), Key("iso_code")],
                &[Key("country_code")],
                &[Key("country")],
            ],
        )
    }

    fn asn(&self, ip: IpAddr) -> Option<u32> {
        use PathElement::Key;
        const NUMBER: &str = "autonomous_system_number";
        let parse_asn_string = || {
            self.field::<String>(ip, &[&[Key("asn")]])?
                .trim_start_matches("AS")
                .parse()
                .ok()
        };
        self.field(ip, &[&[Key(NUMBER)], &[Key("traits"), Key(NUMBER)]])
            .or_else(parse_asn_string)
    }

    fn details(&self, ip: IpAddr) -> Vec<(&'static str, String)> {
        use PathElement::{Index, Key};
        const OWNER: &str = "autonomous_system_organization";
        let text = |fields: &[&[PathElement<'_>]]| self.field::<String>(ip, fields);
        let degrees = |name| {
            let number = self.field::<f64>(ip, &[&[Key("location"), Key(name)], &[Key(name)]]);
            number
                .map(|number| format!("{number:.5}"))
                .or_else(|| text(&[&[Key(name)]]))
        };
        let region = [Key("subdivisions"), Index(0), Key("names"), Key("en")];
        let found = [
            (
                "city",
                text(&[&[Key("city"), Key("names"), Key("en")], &[Key("city")]]),
            ),
            (
                "region",
                text(&[&region, &[Key("region")], &[Key("state1")]]),
            ),
            (
                "continent",
                text(&[
                    &[Key("continent"), Key("code")],
                    &[Key("continent_code")],
                    &[Key("continent")],
                ]),
            ),
            (
                "timezone",
                text(&[&[Key("location"), Key("time_zone")], &[Key("timezone")]]),
            ),
            ("latitude", degrees("latitude")),
            ("longitude", degrees("longitude")),
            (
                "asOrganization",
                text(&[
                    &[Key(OWNER)],
                    &[Key("traits"), Key(OWNER)],
                    &[Key("as_name")],
                ]),
            ),
        ];
        found
            .into_iter()
            .filter_map(|(name, text)| Some((name, text?)))
            .collect()
    }
}

impl std::fmt::Debug for Geoip {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list()
            .entries(self.0.iter().map(|reader| &reader.metadata().database_type))
            .finish()
    }
}
