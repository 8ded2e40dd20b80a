// The package's `check` compiles and runs this in a project, after each install line of the README.
import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { Redis } from "ioredis";
import { Quorate } from "quorate-ioredis";

const client: Redis = new Quorate("redis://127.0.0.1:7001", { lazyConnect: true });
assert.ok(client instanceof Redis, "the package has another ioredis than the application");
for (const file of ["LICENSE-APACHE", "LICENSE-MIT", "dist/index.d.ts"]) {
  assert.ok(existsSync(new URL(`node_modules/quorate-ioredis/${file}`, import.meta.url)), `${file} is missing`);
}
