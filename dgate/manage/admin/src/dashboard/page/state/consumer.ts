// Buttons for disabling a consumer and resetting its quotas.

import { request } from "../api.ts";
import { h } from "../dom.ts";
import { resourcePath } from "../editor/stored.ts";
import { navigate } from "../router.ts";
import { button, dialog, toast } from "../ui.ts";

export function suspendButton(key: string, isDisabled: boolean): HTMLElement {
  const verb = isDisabled ? "Enable" : "Disable";
  const effect = isDisabled
    ? "The consumer's credentials will work again."
    : "The consumer's requests will get 403. Its credentials are kept.";
  const patch = { json: { disabled: isDisabled ? null : true }, type: "application/merge-patch+json" };
  const action = () => request("PATCH", resourcePath("consumer", key), patch);
  return button(`${verb}…`, async () => {
    const body = h("p", {}, effect);
    if (!(await dialog({ title: `${verb} ${key}?`, body, confirm: verb, danger: !isDisabled, action }))) return;
    toast(`${verb}d ${key}.`);
    navigate(location.hash);
  });
}

export function resetButton(key: string): HTMLElement {
  const action = () => request("POST", `${resourcePath("consumer", key)}/reset-budgets`);
  return button("Reset quotas…", async () => {
    const body = h("p", {}, "This refills all of the consumer's quotas. Recorded usage does not change.");
    if (!(await dialog({ title: `Reset the quotas of ${key}?`, body, confirm: "Reset", action }))) return;
    toast(`Reset the quotas of ${key}.`);
    navigate(location.hash);
  });
}
