// SPDX-License-Identifier: Apache-2.0
// Checks the types of the web console, bundles it, and writes the files of tools/console/assets.hpp to OUTPUT.cpp.
// TOOLS is node_modules/.bin of clients/typescript. WORK has the installed packages of this folder.
// usage: node build.mjs TOOLS WORK OUTPUT.cpp
import { execFileSync } from "node:child_process";
import { cpSync, readFileSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { resolve } from "node:path";
import { fileURLToPath } from "node:url";

const [tools, work, output] = process.argv.slice(2);
const source = (name) => fileURLToPath(new URL(name, import.meta.url));
const read = (...path) => readFileSync(resolve(...path), "utf8");
const esbuild = createRequire(resolve(tools, "esbuild"))("esbuild");

rmSync(resolve(work, "src"), { recursive: true, force: true });
for (const name of ["src", "tsconfig.json"]) cpSync(source(name), resolve(work, name), { recursive: true });
execFileSync(resolve(tools, "tsc"), { cwd: work, stdio: "inherit" });

const libraries = Object.keys(JSON.parse(read(work, "package.json")).dependencies);
const licenses = libraries.map((name) => `${name}: ${read(work, "node_modules", name, "LICENSE")}`);
const { outputFiles } = esbuild.buildSync({
  absWorkingDir: resolve(work),
  entryPoints: ["src/app.tsx", "src/index.html", "src/icon.svg"],
  loader: { ".html": "copy", ".svg": "copy" },
  banner: { js: `/*\n${licenses.join("\n")}*/` },
  bundle: true,
  minify: true,
  write: false,
  outdir: "dist",
});
const branches = outputFiles.map(
  ({ path, contents }) => `
  if (name == "${path.split("/").pop()}") {
    static const unsigned char bytes[] = {${contents.join()}};
    return {reinterpret_cast<const char*>(bytes), sizeof bytes};
  }`,
);
writeFileSync(
  output,
  `#include "tools/console/assets.hpp"
std::string_view lockstep::console::asset(std::string_view name) {${branches.join("")}
  return {};
}
`,
);

const sources = ["src", "src/views"].flatMap((folder) =>
  readdirSync(source(folder)).map((name) => `${folder}/${name}`),
);
const inputs = [...sources, "package-lock.json", "tsconfig.json"].map(source);
writeFileSync(`${output}.d`, `${output}: ${inputs.map((path) => path.replaceAll(" ", "\\ ")).join(" ")}\n`);
