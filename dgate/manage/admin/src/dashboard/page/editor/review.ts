// The save, roll out, discard and delete dialogs for a resource. Each write first checks that the stored version has
// not changed.

import { ApiError, path, request } from "../api.ts";
import { type Child, h } from "../dom.ts";
import { isEmpty, isObject } from "../forms/schema.ts";
import { href, listHref, navigate, resourceHref } from "../router.ts";
import { showNewWarnings, type Warning } from "../state/access.ts";
import { button, dialog, field, sentence, toast, withInlineCode } from "../ui.ts";
import { diffView, onlyMapDiffers, withoutSourceMap } from "./diff.ts";
import { type Buffers, type CheckResult, type Draft, sameBuffers } from "./draft.ts";
import { type Merged, mergeLines, mergeValues } from "./merge.ts";
import {
  candidateStorageKey,
  draftStorageKey,
  FROM_FILE_NOTICE,
  fetchResource,
  hasUnsafeInteger,
  type Resource,
  resourcePath,
  resourceToYaml,
  type Stored,
  saveToSession,
} from "./stored.ts";

interface WriteResult {
  warnings?: Warning[];
  /** Set for a dry run. */
  changes?: { kind: string; key: string }[];
}

const notice = (text: Child) => h("p", { class: "notice warn" }, text);

const messageHeader = (text: string) => ({ "x-dgate-message": encodeURIComponent(text.trim()) });

function renderDiffs(before: Buffers, after: Buffers, label: string): Child {
  const names = Object.keys({ ...before, ...after });
  const changed = names.filter((name) => (before[name] ?? "") !== (after[name] ?? ""));
  return changed.map((name) => {
    const old = withoutSourceMap(before[name] ?? "");
    const edited = withoutSourceMap(after[name] ?? "");
    return [
      names.length > 1 && h("h3", {}, sentence(name)),
      old === edited ? onlyMapDiffers() : diffView(old, edited, `${label} of the ${name}`),
    ];
  });
}

/** Creates the editor's action buttons, and binds Ctrl+S to Save. */
export function actionButtons(draft: Draft): Child {
  const { kind, key } = draft.subject;
  const save = button("Save…", () => reviewAndSubmit(draft, false), "primary");
  const onkeydown = (event: KeyboardEvent) => {
    if (event.key !== "s" || !(event.ctrlKey || event.metaKey)) return;
    event.preventDefault();
    if (!document.querySelector("dialog")) save.click();
  };
  addEventListener("keydown", onkeydown, { signal: draft.view.signal });
  const canRollOut = key && ["module", "route", "service"].includes(kind);
  return [
    draft.status,
    button(key && kind === "module" ? "Discard" : "Cancel", () => discard(draft)),
    canRollOut && button("Roll out…", () => reviewAndSubmit(draft, true)),
    save,
  ];
}

async function discard(draft: Draft): Promise<void> {
  const { kind, key, stored } = draft.subject;
  const body = renderDiffs(draft.base.parts, draft.parts, "Changes");
  const question = { title: "Discard the changes?", body, confirm: "Discard", danger: true, wide: true };
  if (draft.isChanged && !(await dialog(question))) return;
  draft.discard();
  navigate(key && stored ? resourceHref(kind, key) : listHref(kind));
}

/** Validates the draft and shows its diff. On confirmation, saves it or starts a rollout (a canary release). */
async function reviewAndSubmit(draft: Draft, asRollout: boolean): Promise<void> {
  const { kind, toBuffers, fromFile } = draft.subject;
  const checked = await draft.validate();
  if (!checked) return;
  const { key, resource, sensitive, warnings } = checked;
  const latest = await fetchResource(kind, key, draft.view.signal);
  // Start over if the user typed during that request, because saving would discard the new input.
  if (draft.subject.body(draft.parts) !== checked.body) return reviewAndSubmit(draft, asRollout);
  if (!draft.subject.key && latest) throw new Error(`${kind} \`${key}\` exists already: choose another name`);
  const before = latest ? toBuffers(latest.resource) : {};
  const after = toBuffers(resource);
  if (latest && sameBuffers(before, after) && !sensitive) {
    // This also happens when retrying a write after its response was lost.
    draft.discard();
    toast("The gateway has this version already.");
    return navigate(resourceHref(kind, key));
  }
  // Compare contents, because revisions restart on a gateway without storage. Sensitive fields are hidden, so only the
  // ETag can reveal changes to them.
  const { base } = draft;
  const isCurrent = latest ? sameBuffers(base.parts, before) && (!sensitive || base.etag === latest.etag) : !base.etag;
  if (!isCurrent) return (await resolveConflict(draft, latest)) ? reviewAndSubmit(draft, asRollout) : undefined;
  if (asRollout && sensitive) throw new Error(`the page cannot roll out \`${sensitive.slice(1)}\`: save it instead`);
  if (asRollout && hasUnsafeInteger(resource))
    throw new Error("the browser would round a large integer: save it instead");

  const message = h("input", { maxlength: 4096, placeholder: "Why this change?", autofocus: true });
  const rolloutSettings = asRollout ? rolloutForm() : undefined;
  let target = resourceHref(kind, key);
  let hasConflict = false;
  const previewed = warnings.map(({ detail }) => detail);
  const save = async () => {
    const condition: Buffers = latest ? { "if-match": latest.etag } : { "if-none-match": "*" };
    const headers = { ...condition, ...messageHeader(message.value) };
    try {
      const options = { body: checked.body, type: "application/yaml", headers };
      showNewWarnings((await request<WriteResult>("PUT", resourcePath(kind, key), options)).data.warnings, previewed);
    } catch (error) {
      hasConflict = error instanceof ApiError && error.status === 412;
      if (!hasConflict) throw error;
    }
  };
  const startRollout = async () => {
    // Rollouts do not support `If-Match`, so compare the ETag here.
    hasConflict = (await fetchResource(kind, key))?.etag !== latest?.etag;
    if (hasConflict) return;
    const changes = { [`${kind}s`]: [resource] };
    const json = { ...rolloutSettings?.read(), namespace: resource.namespace, message: message.value.trim(), changes };
    const { data } = await request<WriteResult & { id: number; created_at: string }>("POST", "rollout", { json });
    const { id, created_at } = data;
    showNewWarnings(data.warnings, previewed);
    const edit = { base: draft.base, parts: draft.parts };
    saveToSession(candidateStorageKey(kind, key), draft.isSensitive ? undefined : { created_at, edit });
    target = href(["rollouts", id]);
  };
  const isConfirmed = await dialog({
    title: `${asRollout ? "Roll out" : latest ? "Save" : "Create"} ${kind} ${key}`,
    body: [
      renderDiffs(before, after, "Changes"),
      sensitive &&
        h("p", { class: "notice" }, withInlineCode(`This sets \`${sensitive.slice(1)}\`, which is never shown.`)),
      fromFile && notice(FROM_FILE_NOTICE),
      previewed.map((detail) => notice(sentence(detail))),
      rolloutSettings?.element,
      kind !== "document" && field("Message", message),
    ],
    confirm: asRollout ? "Start rollout" : latest ? "Save" : "Create",
    wide: true,
    action: asRollout ? startRollout : save,
  });
  if (hasConflict) return reviewAndSubmit(draft, asRollout);
  if (!isConfirmed) return;
  draft.discard();
  toast(asRollout ? "The rollout has started." : `Saved ${kind} ${key}.`);
  navigate(target);
}

/** Merges the draft's edit of one buffer with the stored text `theirs`. Every buffer except `source` contains YAML. */
async function mergeBuffer(draft: Draft, name: string, theirs = ""): Promise<Merged<string>> {
  const base = draft.base.parts[name] ?? "";
  const mine = draft.parts[name] ?? "";
  if (mine === base) return { value: theirs, conflicts: [] };
  if (theirs === base) return { value: mine, conflicts: [] };
  if (name === "source") return mergeLines(base, mine, theirs);
  const parse = async (body: string) => {
    const options = {
      body: body || "{}",
      type: "application/yaml",
      query: { parsed: true },
      signal: draft.view.signal,
    };
    return (await request<CheckResult>("POST", path("check", draft.subject.kind), options)).data.parsed;
  };
  const versions = await Promise.all([base, mine, theirs].map(parse));
  if (!versions.every(isObject) || hasUnsafeInteger(versions)) return { value: mine, conflicts: [name] };
  const { value, conflicts } = mergeValues(versions[0], versions[1], versions[2]);
  return { value: isEmpty(value) ? "" : resourceToYaml(value as Resource), conflicts };
}

/** Shows a concurrent change, and rebases the draft onto it if the user confirms. */
async function resolveConflict(draft: Draft, latest?: Stored): Promise<boolean> {
  const { kind, key, toBuffers } = draft.subject;
  const base = draft.base.parts;
  const theirs = latest ? toBuffers(latest.resource) : base;
  const mine = { ...draft.parts };
  const merged = await Promise.all(
    Object.keys(mine).map(async (name) => ({ name, ...(await mergeBuffer(draft, name, theirs[name])) })),
  );
  // Start over if the user typed during these requests.
  if (!sameBuffers(mine, draft.parts)) return true;
  const conflicts = merged.flatMap(({ conflicts }) => conflicts).map((at) => h("li", {}, h("code", {}, at)));
  const outcome = conflicts.length
    ? h(
        "div",
        { class: "notice warn" },
        "Your changes conflict. Your version will replace theirs in:",
        h("ul", {}, conflicts),
      )
    : h("p", {}, "Your changes do not overlap, so both can be kept.");
  const isConfirmed = await dialog({
    title: `Somebody has ${latest ? "changed" : "deleted"} ${kind} ${key}`,
    body: latest
      ? [
          h("p", {}, "Nothing was saved, because it was changed after you began."),
          sameBuffers(base, theirs)
            ? notice("Only a sensitive field may differ, and you set it too.")
            : [outcome, renderDiffs(base, theirs, "Their changes")],
        ]
      : h("p", {}, "Nothing was saved. You can create it again from your version."),
    confirm: latest ? "Merge and review" : "Review",
    wide: true,
  });
  if (!isConfirmed) return false;
  draft.base = { parts: theirs, etag: latest?.etag };
  draft.parts = Object.fromEntries(merged.map(({ name, value }) => [name, value]));
  draft.start();
  return true;
}

/** Builds the rollout settings form. Empty fields use the gateway's defaults. */
function rolloutForm() {
  const steps = h("input", { placeholder: "1%, 10%, 50%" });
  const interval = h("input", { placeholder: "5m" });
  const requests = h("input", { type: "number", min: 0, placeholder: "200" });
  const sticky = h("input", { placeholder: "client_ip", list: "sticky-keys", spellcheck: "false" });
  const stickyKeys = ["client_ip", "consumer", "none", "header:x-user", "cookie:session"].map((value) =>
    h("option", { value }),
  );
  const stickyHelp =
    "Sticky is the key that keeps a client on one version. With few clients, use `none` to choose a version for each request.";
  const description =
    "A canary release shifts clients to the new version gradually, and rolls back if errors or latency increase.";
  const fields = [
    field("Steps", steps),
    field("Time per step", interval),
    field("Requests per step", requests),
    field("Sticky", sticky),
  ];
  return {
    element: [
      h("p", { class: "muted" }, description),
      h("div", { class: "toolbar" }, fields),
      h("p", { class: "muted" }, withInlineCode(stickyHelp)),
      h("datalist", { id: "sticky-keys" }, stickyKeys),
    ],
    read: () => ({
      steps: steps.value.match(/[^\s,]+/g) ?? undefined,
      interval: interval.value.trim() || undefined,
      sticky: sticky.value.trim() || undefined,
      guard: requests.value ? { min_requests: requests.valueAsNumber } : undefined,
    }),
  };
}

export function deleteButton(kind: string, key: string, { etag }: Stored, fromFile?: boolean): HTMLElement {
  return button("Delete…", () => confirmAndDelete(kind, key, etag, fromFile), "danger");
}

/** Says what the history can restore after a deletion. It stores neither secrets nor documents. */
function describeRecovery(kind: string, preview?: WriteResult): Child {
  if (kind === "secret" || kind === "document") return h("p", {}, "A rollback cannot restore it.");
  if (kind === "consumer") return h("p", {}, "An undo can restore it, but a rollback cannot.");
  if (kind === "collection") return h("p", {}, "A rollback can restore the collection, but not its documents.");
  if (kind !== "namespace") return h("p", {}, "A rollback can restore it.");
  const secrets = preview?.changes?.filter((change) => change.kind === "secret").map(({ key }) => `\`${key}\``);
  if (secrets?.length === 0)
    return h("p", {}, "An undo can restore the namespace and its resources, but no documents.");
  const loss = `Its documents and secrets${secrets ? ` (${secrets.join(", ")})` : ""} are deleted permanently.`;
  const consequence =
    "If a resource uses such a secret, Undo fails, and Roll back works only after you create the secret again.";
  return notice(withInlineCode(`${loss} ${consequence}`));
}

async function confirmAndDelete(kind: string, key: string, etag: string, fromFile?: boolean): Promise<void> {
  const message = h("input", { maxlength: 4096, autofocus: true });
  const cascade = h("input", { type: "checkbox" });
  const contents = ({ namespace: "all its resources and documents", collection: "its documents" } as Resource)[kind];
  const action = async () => {
    const headers = { "if-match": etag, ...messageHeader(message.value) };
    const options = { headers, query: { cascade: cascade.checked || undefined } };
    const reply = await request("DELETE", resourcePath(kind, key), options).catch((error) => {
      throw error.status === 412 ? new Error("the resource was modified concurrently: reload the page") : error;
    });
    // The browser joins repeated warning headers into one string.
    const detail = decodeURIComponent(reply.headers.get("x-dgate-warning") ?? "");
    const wasPreviewed = preview?.data.warnings?.some(({ code }) => code);
    if (detail.includes("opens:") && !wasPreviewed) showNewWarnings([{ code: "opened", detail }]);
  };
  // Ignore dry run failures, because the real deletion reports the same error.
  const query = { dry_run: true, cascade: !!contents || undefined };
  const preview = await request<WriteResult>("DELETE", resourcePath(kind, key), { query }).catch(() => undefined);
  // For resources from the configuration file, `FROM_FILE_NOTICE` replaces all warnings except access warnings.
  const visibleWarnings = preview?.data.warnings?.filter(({ code }) => code || !fromFile);
  const warnings = new Set(visibleWarnings?.map(({ detail }) => detail));
  const body = [
    describeRecovery(kind, preview?.data),
    fromFile && notice(FROM_FILE_NOTICE),
    [...warnings].map((detail) => notice(sentence(detail))),
    !!contents && h("label", {}, cascade, ` Also delete ${contents}.`),
    kind !== "document" && field("Message", message),
  ];
  if (!(await dialog({ title: `Delete ${kind} ${key}?`, body, confirm: "Delete", danger: true, action }))) return;
  saveToSession(draftStorageKey(kind, key), undefined);
  toast(`Deleted ${kind} ${key}.`);
  navigate(listHref(kind));
}
