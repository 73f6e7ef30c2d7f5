// Makes UTC the local time zone of `Date`, as on Cloudflare. Only loaded for a Worker on a machine with another zone.
//
// This module replaces the methods that read local time. `local_time.ts` then replaces those that write it.

const { prototype } = Date;
const { getTime, getUTCFullYear, toUTCString } = prototype;

const replace = (name: string, value: unknown) =>
  Object.defineProperty(prototype, name, { value, writable: true, configurable: true });

for (const field of ["FullYear", "Month", "Date", "Day", "Hours", "Minutes", "Seconds", "Milliseconds"] as const) {
  replace(`get${field}`, prototype[`getUTC${field}`]);
}

function format(date: Date, select: (day: string, time: string) => string): string {
  const text = toUTCString.call(date);
  if (Number.isNaN(getTime.call(date))) return text;
  const [weekday, day, month, year, time] = text.replace(",", "").split(" ");
  return select(`${weekday} ${month} ${day} ${year}`, `${time} GMT+0000`);
}

const methods = {
  getTimezoneOffset(this: Date) {
    return Number.isNaN(getTime.call(this)) ? Number.NaN : 0;
  },
  getYear(this: Date) {
    return getUTCFullYear.call(this) - 1900;
  },
  setYear(this: Date, year: number) {
    const whole = Math.trunc(year);
    return this.setUTCFullYear(whole >= 0 && whole < 100 ? whole + 1900 : whole);
  },
  toString(this: Date) {
    return format(this, (day, time) => `${day} ${time}`);
  },
  toDateString(this: Date) {
    return format(this, (day) => day);
  },
  toTimeString(this: Date) {
    return format(this, (_, time) => time);
  },
};
for (const [name, method] of Object.entries(methods)) replace(name, method);

export {};
