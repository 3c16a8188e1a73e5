// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The options of all commands that connect to a client port. No option takes the token itself, because other users can
/// read a command line.

#include <string>
#include <string_view>

#include "base/error.hpp"
#include "lockstep/client_types.hpp"
#include "tools/cli/parser.hpp"

namespace lockstep {

class ConnectionFlags {
 public:
  /// Adds the discovery, token and TLS options. The parser stores their values here, so this object must outlive it.
  void add_to(cli::Command command);
  /// Combines the options with the LOCKSTEP_* environment variables, and checks that the token and TLS files load.
  /// `addresses` is a list with commas, and is not empty. Unless `group` is empty, it replaces "{group}" in the values.
  [[nodiscard]] Result<ClientOptions> resolve(const std::string& addresses, std::string_view group = {}) const;

 private:
  [[nodiscard]] Result<ClientSecurity> security(std::string_view group) const;

  ClientSecurity given_;
  std::string token_file_;
  bool no_discover_ = false;
};

}  // namespace lockstep
