#!/usr/bin/env node
// Builds the package's site with the user's guides, layout and styles from portal-pages/.

import { cpSync, existsSync, mkdtempSync, readdirSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { fileURLToPath } from "node:url";

const INPUT = "portal-pages";
const OUTPUT = "portal-build";
const PACKAGE = dirname(fileURLToPath(import.meta.url));

if (!existsSync(INPUT)) {
  const examples = readdirSync(join(PACKAGE, "pages")).filter((file) => file.endsWith(".md") || file === "layout.html");
  for (const file of examples) cpSync(join(PACKAGE, "pages", file), join(INPUT, file));
}

// The site is built elsewhere, so that a failed build leaves the previous site intact.
const project = process.cwd();
const work = mkdtempSync(join(tmpdir(), "dgate-portal-"));
process.on("exit", () => {
  process.chdir(project);
  rmSync(work, { recursive: true, force: true });
});
cpSync(join(PACKAGE, "public"), join(work, "public"), { recursive: true, filter: (path) => !path.endsWith(".html") });
cpSync(join(PACKAGE, "pages"), join(work, "pages"), { recursive: true, filter: (path) => !path.endsWith(".md") });
cpSync(INPUT, join(work, "pages"), { recursive: true, dereference: true });
process.chdir(work);
await import("../scripts/build.js");
process.chdir(project);
rmSync(OUTPUT, { recursive: true, force: true });
cpSync(join(work, "public"), join(OUTPUT, "public"), { recursive: true });
console.log(`built ${OUTPUT}/public from ${INPUT}/: use it as \`assets.directory\` of the module portal-site`);
