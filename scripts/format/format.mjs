// SPDX-License-Identifier: Apache-2.0
// usage: node format.mjs [--check] FILE...
// Formats TypeScript and JavaScript with Prettier, and Python with Ruff. Both come from the lock file, so that every
// host produces the same text. With --check, only names the files that differ.
import { readFileSync, writeFileSync } from "node:fs";
import { PositionEncoding, Workspace } from "@astral-sh/ruff-wasm-nodejs";
import * as prettier from "prettier";

const columns = 120;
const ruff = new Workspace({ "line-length": columns, "target-version": "py39" }, PositionEncoding.Utf16);
const onlyChecks = process.argv[2] === "--check";

async function format(path, text) {
  return /\.(tsx?|mjs)$/.test(path)
    ? prettier.format(text, { filepath: path, printWidth: columns })
    : ruff.format(text);
}

for (const path of process.argv.slice(onlyChecks ? 3 : 2)) {
  try {
    const text = readFileSync(path, "utf8");
    const formatted = await format(path, text);
    if (formatted === text) continue;
    if (onlyChecks) throw new Error("the file is not formatted; run ./dev fmt");
    writeFileSync(path, formatted);
  } catch (error) {
    console.error(`${path}: ${error.message}`);
    process.exitCode = 1;
  }
}
