// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The TLS and authentication options of all commands that connect to a client port. No option takes the token itself,
/// because other users can read a command line.

#include <string>

#include "base/error.hpp"
#include "lockstep/client_security.hpp"
#include "tools/cli/parser.hpp"

namespace lockstep {

class SecurityFlags {
 public:
  /// Adds the token and TLS options to `command`. The parser stores their values here, so this object must outlive it.
  void add_to(cli::Command command);
  /// Combines the options with the LOCKSTEP_* environment variables, and checks that the token and TLS files load.
  [[nodiscard]] Result<ClientSecurity> resolve() const;

 private:
  ClientSecurity given_;
  std::string token_file_;
};

}  // namespace lockstep
