// The list of documents for the role `data`. Other roles reach documents through their collection, which `data` cannot
// read.

import { get, mayWrite, type Page } from "../api.ts";
import { h, setChildren } from "../dom.ts";
import { linkTo } from "../editor/stored.ts";
import { href, type View } from "../router.ts";
import { emptyMessage, heading, table } from "../ui.ts";

interface ListedDocument {
  namespace: string;
  collection: string;
  id: string;
}

export async function show(view: View): Promise<void> {
  const filter = { namespace: view.query.get("namespace"), collection: view.query.get("collection") };
  const query = { ...filter, cursor: view.query.get("cursor") };
  const { items, next } = await get<Page<ListedDocument>>("document", query, view.signal);
  const rows = items.map(({ namespace, collection, id }) => [
    linkTo({ kind: "document", key: `${namespace}/${collection}/${id}` }, id),
    h("a", { href: href(["documents"], { namespace, collection }) }, collection),
    namespace,
  ]);
  const create = href(["resources", "new"], { ...filter, kind: "document" });
  setChildren(
    view.root,
    heading(
      filter.collection ? `Documents in ${filter.collection}` : "Documents",
      mayWrite("document") && h("a", { class: "button primary", href: create }, "New document"),
    ),
    h(
      "div",
      { class: "panel" },
      rows.length > 0
        ? table("Documents", ["ID", "Collection", "Namespace"], rows)
        : emptyMessage("There are no documents yet."),
      next &&
        h(
          "div",
          { class: "body" },
          h("a", { class: "button", href: href(["documents"], { ...filter, cursor: next }) }, "Next page"),
        ),
    ),
  );
}
