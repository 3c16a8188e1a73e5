// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Network address parsing. Thread-safe.

#include <string>

#include "base/error.hpp"
#include "runtime/io/network.hpp"

namespace lockstep {

/// Parses "HOST:PORT" or ":PORT". The host defaults to 127.0.0.1.
[[nodiscard]] Result<io::Endpoint> parse_endpoint(const std::string& text);

/// Parses the address at which peers reach a member. Rejects wildcard addresses and invalid host names.
[[nodiscard]] Result<io::Endpoint> parse_member_address(const std::string& text);

/// Returns true for 127.0.0.0/8, ::1 and localhost.
[[nodiscard]] bool is_loopback(const io::Endpoint& at);

}  // namespace lockstep
