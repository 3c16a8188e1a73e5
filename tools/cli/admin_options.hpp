// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The options of all commands that connect to an admin server.

#include "server/admin/admin_client.hpp"
#include "tools/cli/parser.hpp"

namespace lockstep {

inline void add_admin_options(cli::Command command) {
  command.text("--token-file", &admin_credentials().token_file,
               "File with the admin token; not needed on the node's host");
  command.text("--ca-file", &admin_credentials().ca_file, "CA certificates for https:// admin addresses");
}

}  // namespace lockstep
