// SPDX-License-Identifier: Apache-2.0
#include "runtime/io/endpoint.hpp"

#include <arpa/inet.h>
#include <fmt/format.h>

#include <algorithm>
#include <cctype>
#include <string_view>

#include "base/text.hpp"

namespace lockstep {

Result<io::Endpoint> parse_endpoint(const std::string& text) {
  const auto colon = text.rfind(':');
  const auto reject = [&] {
    return fail(ErrorCode::usage, fmt::format("'{}' is not an address; write HOST:PORT, as in 127.0.0.1:7070", text));
  };
  if (colon == std::string::npos) return reject();
  const auto digits = text.substr(colon + 1);
  const auto port = parse_decimal<std::uint16_t>(digits);
  if (!port && !digits.empty() && digits.front() != '0' && digits.find_first_not_of("0123456789") == std::string::npos)
    return fail(ErrorCode::usage,
                fmt::format("'{}': the port must be 0..65535; write HOST:PORT, as in 127.0.0.1:7070", text));
  if (!port) return reject();
  std::string host = text.substr(0, colon);
  if (host.size() >= 2 && host.front() == '[' && host.back() == ']') host = host.substr(1, host.size() - 2);
  if (host.find_first_of(" /\\") != std::string::npos) return reject();
  return io::Endpoint{host.empty() ? "127.0.0.1" : host, *port};
}

Result<io::Endpoint> parse_member_address(const std::string& text) {
  constexpr std::size_t max_host_bytes = 254;  // RFC 1035, with a final dot.
  auto at = LOCKSTEP_TRY(parse_endpoint(text));
  const auto is_allowed = [](char c) {
    return std::isalnum(static_cast<unsigned char>(c)) != 0 || std::string_view(".-_:%").contains(c);
  };
  if (at.host.size() > max_host_bytes || !std::ranges::all_of(at.host, is_allowed))
    return fail(ErrorCode::usage, fmt::format("'{}' is not a host name or an IP address", at.host));
  if (at.host.find_first_not_of("0.:") == std::string::npos)
    return fail(ErrorCode::usage, fmt::format("peers cannot connect to the wildcard address {}; use the member's host "
                                              "name or IP address, and put the wildcard in [cluster] listen",
                                              text));
  return at;
}

bool is_loopback(const io::Endpoint& at) {
  if (at.host == "localhost" || at.host == "::1") return true;
  in_addr address{};
  return inet_pton(AF_INET, at.host.c_str(), &address) == 1 && (ntohl(address.s_addr) >> 24U) == 127;
}

}  // namespace lockstep
