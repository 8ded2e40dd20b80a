// Builds dist/. npm runs this for `npm pack`, and when it installs the package from its folder or from git.
const { execFileSync } = require("node:child_process");
const fs = require("node:fs");
const os = require("node:os");
const path = require("node:path");

const root = path.dirname(__dirname);
const dist = path.join(root, "dist");
const manifest = require("../package.json");

/** The output goes to stderr, since `npm pack` prints the name of the tarball to stdout. */
function runNode(script, ...args) {
  execFileSync(process.execPath, [script, ...args], { stdio: ["ignore", 2, 2] });
}

function compile(folder) {
  runNode(path.join(folder, "node_modules/typescript/bin/tsc"), "--project", folder, "--outDir", dist);
}

/** npm installs no tools for a folder. They stay out of it, so that the package can't find the ioredis that comes with them. */
function compileElsewhere() {
  const folder = fs.mkdtempSync(path.join(os.tmpdir(), "quorate-ioredis-"));
  try {
    const { typescript, "@types/node": types } = manifest.devDependencies;
    const dependencies = { typescript, "@types/node": types, ...manifest.peerDependencies };
    fs.writeFileSync(path.join(folder, "package.json"), JSON.stringify({ type: manifest.type, dependencies }));
    for (const name of ["src", "tsconfig.json"]) fs.cpSync(path.join(root, name), path.join(folder, name), { recursive: true });
    // The first three undo flags that the outer npm passes on.
    const flags = ["--global=false", "--dry-run=false", "--include=optional", "--ignore-scripts", "--prefer-offline", "--no-audit"];
    runNode(process.env.npm_execpath, "install", "--prefix", folder, "--no-fund", "--loglevel=error", ...flags);
    compile(folder);
  } finally {
    fs.rmSync(folder, { recursive: true, force: true });
  }
}

/** `npm install FOLDER` makes a link, and Node.js looks for dependencies from its target. So put a stand-in for ioredis there. */
function forwardIoredis(application) {
  const folder = path.join(dist, "node_modules/ioredis");
  const original = JSON.stringify(path.join(application, "node_modules/ioredis"));
  fs.mkdirSync(folder, { recursive: true });
  fs.copyFileSync(path.join(__dirname, "stand-in.js"), path.join(folder, "index.js"));
  fs.writeFileSync(path.join(folder, "installer.json"), JSON.stringify(path.join(application, "package.json")));
  fs.writeFileSync(path.join(folder, "index.d.ts"), `export * from ${original};\n`);
}

const hasTools = ["typescript", "@types/node", "ioredis"].every((name) => fs.existsSync(path.join(root, "node_modules", name)));
if (hasTools) compile(root);
else compileElsewhere();

const application = process.env.npm_config_local_prefix;
const isInstalling = !["pack", "publish"].includes(process.env.npm_command);
if (isInstalling && application && fs.realpathSync(application) !== root) forwardIoredis(application);
