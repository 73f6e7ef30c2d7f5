// Currency data for `Intl.NumberFormat`: symbols, English names and fraction digits. Unlisted currencies are displayed
// as their ISO code.

// biome-ignore format: a table
const SYMBOLS: Record<string, string> = {
  AUD: "A$", BRL: "R$", CAD: "CA$", CNY: "CN¥", EUR: "€", GBP: "£", HKD: "HK$", ILS: "₪", INR: "₹", JPY: "¥", KRW: "₩", MXN: "MX$",
  NZD: "NZ$", PHP: "₱", TWD: "NT$", USD: "$", VND: "₫", XAF: "FCFA", XCD: "EC$", XOF: "F\u202fCFA", XPF: "CFPF",
};

// biome-ignore format: a table
const NARROW_SYMBOLS: Record<string, string> = {
  ARS: "$", AUD: "$", BDT: "৳", CAD: "$", CLP: "$", CNY: "¥", COP: "$", CZK: "Kč", DKK: "kr", EGP: "E£", HKD: "$", HUF: "Ft", IDR: "Rp",
  ISK: "kr", KZT: "₸", MXN: "$", MYR: "RM", NGN: "₦", NOK: "kr", NZD: "$", PKR: "Rs", PLN: "zł", RON: "lei", RUB: "₽", SEK: "kr", SGD: "$",
  THB: "฿", TRY: "₺", TWD: "$", UAH: "₴", ZAR: "R",
};

/** The singular name, followed by `|` and the plural if that is irregular. */
// biome-ignore format: a table
const NAMES: Record<string, string> = {
  AED: "UAE dirham", AUD: "Australian dollar", BRL: "Brazilian real", CAD: "Canadian dollar", CHF: "Swiss franc", CNY: "Chinese yuan|Chinese yuan",
  CZK: "Czech koruna", DKK: "Danish krone|Danish kroner", EUR: "euro", GBP: "British pound", HKD: "Hong Kong dollar", ILS: "Israeli new shekel",
  INR: "Indian rupee", JPY: "Japanese yen|Japanese yen", KRW: "South Korean won|South Korean won", MXN: "Mexican peso",
  NOK: "Norwegian krone|Norwegian kroner", NZD: "New Zealand dollar", PLN: "Polish zloty", RUB: "Russian ruble",
  SEK: "Swedish krona|Swedish kronor", SGD: "Singapore dollar", TRY: "Turkish lira|Turkish Lira", USD: "US dollar",
  ZAR: "South African rand|South African rand",
};

const ZERO_DECIMAL_CURRENCIES =
  "AFN ALL BIF CLP COP DJF GNF HUF IDR IQD IRR ISK JPY KMF KPW KRW LAK LBP MGA MMK PKR PYG RWF SLL SOS SYP UGX VND VUV XAF XOF XPF YER";
const THREE_DECIMAL_CURRENCIES = "BHD JOD KWD LYD OMR TND";

export const currencyDigits = (code: string): number =>
  ZERO_DECIMAL_CURRENCIES.includes(code) ? 0 : THREE_DECIMAL_CURRENCIES.includes(code) ? 3 : 2;

export const currencySymbol = (code: string, display?: string): string =>
  display === "code"
    ? code
    : ((display === "narrowSymbol" ? NARROW_SYMBOLS[code] : undefined) ?? SYMBOLS[code] ?? code);

export function currencyName(code: string, isSingular: boolean): string {
  const [singular, plural] = NAMES[code]?.split("|") ?? [code, code];
  return isSingular ? `${singular}` : (plural ?? `${singular}s`);
}
