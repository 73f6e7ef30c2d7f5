// A stub for `node:tty`, which packages use to detect color support.
export const isatty = (): boolean => false;

export default { isatty };
