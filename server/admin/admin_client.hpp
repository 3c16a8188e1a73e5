// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A blocking HTTP client for a node's admin server. Thread-safe.

#include <string>

#include "base/error.hpp"
#include "runtime/io/endpoint.hpp"

namespace lockstep {

/// Sends a GET and returns the response body. `timeout_ms` applies separately to connecting and reading.
[[nodiscard]] Result<std::string> admin_get(const io::Endpoint& at, const std::string& path, int timeout_ms);

/// Like admin_get(), but sends an empty POST.
[[nodiscard]] Result<std::string> admin_post(const io::Endpoint& at, const std::string& path, int timeout_ms);

/// Like parse_endpoint(), but also accepts "http://HOST:PORT" with an optional trailing slash.
[[nodiscard]] Result<io::Endpoint> parse_admin_address(const std::string& text);

}  // namespace lockstep
