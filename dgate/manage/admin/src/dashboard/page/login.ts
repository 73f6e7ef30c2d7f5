// The login dialog. It covers the current view without closing it, so unsaved edits survive an expired session.

import { ApiError, type Auth, hasCredentials, isUserUnknown, logIn, session } from "./api.ts";
import { h } from "./dom.ts";
import { dialog, field, withInlineCode } from "./ui.ts";

export async function askForLogin(auth: Auth): Promise<void> {
  const isBasic = auth === "basic";
  const label = isBasic ? "Password" : auth === "jwt" ? "Token" : "Key";
  const user = h("input", { required: true, autocomplete: "username", autocapitalize: "off", value: session.name });
  const secret = h("input", { required: true, type: "password", autocomplete: "current-password" });
  const outcome = isUserUnknown()
    ? "Your token has no `sub` that identifies you, so a new login discards unsaved edits."
    : "Log in again to continue where you are.";
  const intro = hasCredentials()
    ? `Your login is no longer valid. ${outcome}`
    : "This gateway requires authentication. Your credentials are kept only in this tab.";

  function credentials(): string {
    if (isBasic) {
      // `btoa` takes bytes, and the gateway expects UTF-8.
      const bytes = new TextEncoder().encode(`${user.value}:${secret.value}`);
      return `Basic ${btoa(String.fromCharCode(...bytes))}`;
    }
    const token = secret.value.trim().replace(/^bearer\s+/i, "");
    if (!/^[!-~]+$/.test(token)) throw new Error(`a ${label.toLowerCase()} has only ASCII characters and no spaces`);
    return auth === "jwt" ? `Bearer ${token}` : token;
  }

  async function action(): Promise<void> {
    try {
      await logIn(credentials());
    } catch (error) {
      secret.select();
      if (!(error instanceof ApiError && error.code === "unauthorized")) throw error;
      // A configuration reload changed the authentication method, so the next request prompts again.
      if (error.problem.auth !== auth) return;
      if (isBasic) throw new Error("The user name or the password is wrong.");
      throw new Error(auth === "jwt" ? "The token is invalid or has expired." : "The key is wrong.");
    }
  }

  const body = [
    h("p", { class: "muted" }, withInlineCode(intro)),
    isBasic && field("User name", user),
    field(label, secret),
  ];
  await dialog({ title: "Log in to DGate", body, confirm: "Log in", required: true, hidesPage: true, action });
}
