// What packages expect of Node's runtime: password hashes, facts about the process, and deeply nested values.

import assert from "node:assert/strict";
import { argon2Sync } from "node:crypto";
import { test } from "node:test";
import { compareSync, hashSync } from "bcryptjs";
import { project, responds } from "./project.js";

const THROWN = "const thrown = (action) => { try { action(); } catch (error) { return error.name; } };";

function evaluate(t, imports, expression, packages = []) {
  const files = { "app.js": responds(`${imports}\n${THROWN}`, `JSON.stringify(${expression})`) };
  return JSON.parse(project(t, files, [".bin", ...packages]).run("app.js"));
}

test("argon2 derives the keys of Node.js, and has limits", (t) => {
  const costs = { parallelism: 2, tagLength: 24, memory: 64, passes: 2 };
  const parameters = { message: "pässword", nonce: "a long salt", secret: "pepper", associatedData: "ann", ...costs };
  const algorithms = ["argon2d", "argon2i", "argon2id"];
  const imports = `
    import { argon2, argon2Sync } from "node:crypto";
    import { promisify } from "node:util";
    const parameters = ${JSON.stringify(parameters)};`;
  const [keys, last, errors] = evaluate(
    t,
    imports,
    `[
      ${JSON.stringify(algorithms)}.map((name) => argon2Sync(name, parameters).toString("hex")),
      (await promisify(argon2)("argon2id", parameters)).toString("hex"),
      [{ nonce: "short" }, { passes: 1e6 }, { memory: "64" }].map((bad) =>
        thrown(() => argon2Sync("argon2id", { ...parameters, ...bad }))),
    ]`,
  );
  const expected = algorithms.map((name) => argon2Sync(name, parameters).toString("hex"));
  assert.deepEqual([keys, last, errors], [expected, expected[2], ["RangeError", "RangeError", "TypeError"]]);
});

test("bcrypt hashes are exchanged with bcryptjs", (t) => {
  const long = "x".repeat(80);
  const [hash, verified, errors] = evaluate(
    t,
    `import { bcryptHash, bcryptVerify } from "dgate/crypto";\nconst hash = "${hashSync("pässword", 4)}";`,
    `[
      bcryptHash("pässword", 5),
      [bcryptVerify("pässword", hash), bcryptVerify("password", hash), bcryptVerify("${long}", "${hashSync(long, 4)}")],
      [() => bcryptHash("${long}"), () => bcryptHash("a", 16), () => bcryptVerify("a", "a")].map(thrown),
    ]`,
  );
  assert.match(hash, /^\$2b\$05\$/);
  assert.ok(compareSync("pässword", hash));
  assert.deepEqual(verified, [true, false, true]);
  assert.deepEqual(errors, ["RangeError", "RangeError", "TypeError"]);
});

test("NODE_ENV is production without a bundle too", (t) => {
  assert.equal(evaluate(t, "const { env } = process;", "env.NODE_ENV"), "production");
});

test("the process describes the engine, and packages can inspect their call sites", (t) => {
  const facts = evaluate(
    t,
    `import createError from "http-errors";`,
    `[createError(404).name, process.umask(), process.constrainedMemory(), process.memoryUsage().heapUsed > 0]`,
    ["http-errors"],
  );
  assert.deepEqual(facts, ["NotFoundError", 0o022, 128 << 20, true]);
});

test("JSON is written up to a thousand levels, and a deeper value throws a catchable error", (t) => {
  const imports = `const nested = (levels) => "[".repeat(levels) + "]".repeat(levels);
    const deep = (levels) => Array.from({ length: levels - 1 }).reduce((inner) => [inner], []);`;
  const results = evaluate(
    t,
    imports,
    "[(await Response.json(deep(900)).text()) === nested(900), thrown(() => Response.json(deep(20_000)))]",
  );
  assert.deepEqual(results, [true, "RangeError"]);
});
