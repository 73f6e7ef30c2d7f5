// The `cloudflare:workflows` module, which only exports an error class. Workflows are not supported, so using a
// workflow binding throws.

export class NonRetryableError extends Error {
  constructor(message: string, name = "NonRetryableError") {
    super(message);
    this.name = name;
  }
}
