// SPDX-License-Identifier: Apache-2.0
// The Node.js client of tests/end_to_end/clients/client_scenario_test.py.
// usage: node scenario.js URL ACCOUNT CLIENTS AUTHORITY TOKEN_FILE
import { readFileSync } from "node:fs";
import { runScenario } from "./scenario_steps.js";

const [url, account, clients, authority, tokenFile] = process.argv.slice(2);
const options = { token: () => readFileSync(tokenFile, "utf8"), tls: { ca: readFileSync(authority) } };
await runScenario(url, options, account, Number(clients), console.log);
