// Allows or denies clients by country. The gateway needs a GeoIP database in `proxy.geoip_file`.
//
//   plugins:
//     - { name: module/country-restriction, config: { allow: [DE, AT, CH] } }
import { type Context, HttpError } from "dgate";

/** ISO 3166-1 alpha-2, and XK for Kosovo. Other codes, such as UK or EU, would match no client. */
const CODES = `
  AD AE AF AG AI AL AM AO AQ AR AS AT AU AW AX AZ BA BB BD BE BF BG BH BI BJ BL BM BN BO BQ BR BS BT
  BV BW BY BZ CA CC CD CF CG CH CI CK CL CM CN CO CR CU CV CW CX CY CZ DE DJ DK DM DO DZ EC EE EG EH
  ER ES ET FI FJ FK FM FO FR GA GB GD GE GF GG GH GI GL GM GN GP GQ GR GS GT GU GW GY HK HM HN HR HT
  HU ID IE IL IM IN IO IQ IR IS IT JE JM JO JP KE KG KH KI KM KN KP KR KW KY KZ LA LB LC LI LK LR LS
  LT LU LV LY MA MC MD ME MF MG MH MK ML MM MN MO MP MQ MR MS MT MU MV MW MX MY MZ NA NC NE NF NG NI
  NL NO NP NR NU NZ OM PA PE PF PG PH PK PL PM PN PR PS PT PW PY QA RE RO RS RU RW SA SB SC SD SE SG
  SH SI SJ SK SL SM SN SO SR SS ST SV SX SY SZ TC TD TF TG TH TJ TK TL TM TN TO TR TT TV TW TZ UA UG
  UM US UY UZ VA VC VE VG VI VN VU WF WS XK YE YT ZA ZM ZW`;

const countryCode = {
  type: "string",
  pattern: `^(${CODES.trim().replace(/\s+/g, "|")})$`,
  "x-expect": "an ISO 3166-1 country code, such as `GB` for the United Kingdom",
};
const countries = { type: "array", items: countryCode, minItems: 1 };

export const configSchema = {
  description: "Allows or denies clients by country.",
  type: "object",
  properties: {
    allow: {
      ...countries,
      description:
        "The only countries that are allowed, as upper-case ISO 3166-1 codes such as `GB`. At least one of `allow` and `deny` is required.",
    },
    deny: { ...countries, description: "The countries that are denied. Takes precedence over `allow`." },
    allow_unknown: {
      type: "boolean",
      default: false,
      description: "Whether IP addresses without a country, such as private ones, are allowed.",
    },
  },
  anyOf: [{ required: ["allow"] }, { required: ["deny"] }],
  additionalProperties: false,
};

interface Config {
  allow?: string[];
  deny?: string[];
  allow_unknown: boolean;
}

export function requestModifier({ client, config, log }: Context<Config>) {
  const { country } = client.cf;
  if (isAllowed(country, config)) return;
  log.denied_country = country ?? "unknown";
  throw new HttpError(403, {
    detail: "This service is not available in your country.",
    headers: { "cache-control": "no-store" },
  });
}

export function isAllowed(country: string | undefined, config: Config): boolean {
  // Without a database, every country is unknown. The default makes that mistake visible instead of allowing everyone.
  if (!country) return config.allow_unknown;
  if (config.deny?.includes(country)) return false;
  return config.allow?.includes(country) ?? true;
}
