// A stub for `cloudflare:email`, which packages import even if they never send email.

export class EmailMessage {
  constructor() {
    throw new Error("EmailMessage of cloudflare:email cannot be used: send email with fetch and the API of a provider");
  }
}
