// SPDX-License-Identifier: Apache-2.0
#pragma once

/// BrowserPolicy stops a malicious web page from calling the node through a visitor's browser. Browsers send some
/// cross-origin requests without a CORS preflight, so the node must check the origin itself. The node also checks the
/// Host header to prevent DNS rebinding, in which the page's own host name resolves to the node. Thread-safe.

#include <string>
#include <string_view>

#include "base/error.hpp"
#include "protocols/http/request_parser.hpp"

namespace lockstep::http {

/// Both lists are separated by spaces or commas. The entry "*" matches everything.
struct BrowserPolicy {
  std::string origins;  ///< Such as "https://shop.example".
  std::string hosts;    ///< Names of this node. IP addresses and localhost are always accepted.

  /// Fails if an entry of `origins` or `hosts` is malformed.
  [[nodiscard]] Result<void> validate() const;
  [[nodiscard]] Checked<void> check_origin(const Request& request) const;
  [[nodiscard]] Checked<void> check_host(const Request& request) const;
};

/// Returns true for http://HOST[:PORT] and https://HOST[:PORT].
[[nodiscard]] bool is_origin(std::string_view text);
/// Returns the host of [SCHEME://]HOST[:PORT].
[[nodiscard]] std::string_view host_of(std::string_view text);

}  // namespace lockstep::http
