// Takes the place of ioredis in dist/node_modules of a linked folder, and exports the application's copy. No tarball has it.
// Several applications may link the same folder. So the one that has installed it last is only the last resort.
const { existsSync, realpathSync } = require("node:fs");
const { createRequire } = require("node:module");
const path = require("node:path");

const root = path.resolve(__dirname, "../../..");

function linksThisFolder(file) {
  const links = createRequire(file)
    .resolve.paths("quorate-ioredis")
    .map((folder) => path.join(folder, "quorate-ioredis"));
  const link = links.find((candidate) => existsSync(candidate));
  return link !== undefined && realpathSync(link) === root;
}

const main = process.argv[1] && existsSync(process.argv[1]) ? [realpathSync(process.argv[1])] : [];
const application = [...main, path.resolve("package.json")].find(linksThisFolder) ?? require("./installer.json");
module.exports = createRequire(application)("ioredis");
