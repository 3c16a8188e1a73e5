// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Finds the host and port to which an HTTP request is addressed (RFC 9112, section 3.2). All functions are pure.

#include <optional>
#include <string>
#include <string_view>

namespace lockstep::http {

/// Returns true for HOST[:PORT] as in RFC 3986, section 3.2. HOST must not be empty, and has no user information.
[[nodiscard]] bool is_authority(std::string_view text);

struct AbsoluteTarget {
  std::string authority;  ///< Replaces the Host header. It may be malformed.
  std::string path;       ///< Starts with a slash, and includes the query.
};

/// Splits a request target such as http://db1:8080/v1. Returns nullopt unless it is an http or https URL.
[[nodiscard]] std::optional<AbsoluteTarget> split_absolute_target(std::string_view target);

}  // namespace lockstep::http
