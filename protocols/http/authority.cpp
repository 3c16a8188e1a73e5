// SPDX-License-Identifier: Apache-2.0
#include "protocols/http/authority.hpp"

#include <arpa/inet.h>
#include <netinet/in.h>

#include <algorithm>
#include <array>
#include <cstddef>

#include "protocols/http/request_parser.hpp"

namespace lockstep::http {
namespace {

constexpr std::array<bool, 256> is_name_character = [] {
  std::array<bool, 256> table{};
  for (const char c : std::string_view("abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-._~!$&'()*+,;="))
    table[static_cast<unsigned char>(c)] = true;
  return table;
}();

bool starts_with_escape(std::string_view text) {
  constexpr std::string_view digits = "0123456789abcdefABCDEF";
  return text.size() >= 3 && text[0] == '%' && digits.contains(text[1]) && digits.contains(text[2]);
}

/// Returns the size of the name or IPv4 address that starts `text`.
std::size_t host_name_bytes(std::string_view text) {
  std::size_t bytes = 0;
  while (bytes < text.size() &&
         (is_name_character[static_cast<unsigned char>(text[bytes])] || starts_with_escape(text.substr(bytes))))
    ++bytes;
  return bytes;
}

/// Returns the size of the IPv6 address in brackets that starts `text`, or 0 if it is malformed.
std::size_t bracketed_address_bytes(std::string_view text) {
  std::array<char, INET6_ADDRSTRLEN> terminated{};
  const std::size_t end = text.find(']');
  if (end > terminated.size() || text.contains('\0')) return 0;

  text.copy(terminated.data(), end - 1, 1);
  in6_addr address{};
  return ::inet_pton(AF_INET6, terminated.data(), &address) == 1 ? end + 1 : 0;
}

}  // namespace

bool is_authority(std::string_view text) {
  const std::size_t host_bytes = text.starts_with('[') ? bracketed_address_bytes(text) : host_name_bytes(text);
  if (host_bytes == 0) return false;
  if (host_bytes == text.size()) return true;

  const std::string_view port = text.substr(host_bytes + 1);
  return text[host_bytes] == ':' && std::ranges::all_of(port, [](char c) { return c >= '0' && c <= '9'; });
}

std::optional<AbsoluteTarget> split_absolute_target(std::string_view target) {
  constexpr std::string_view scheme_end = "://";
  const std::string_view scheme = target.substr(0, target.find(scheme_end));
  const bool is_http = equals_ignoring_case(scheme, "http") || equals_ignoring_case(scheme, "https");
  if (!is_http || scheme.size() == target.size()) return std::nullopt;

  target.remove_prefix(scheme.size() + scheme_end.size());
  const std::string_view authority = target.substr(0, target.find_first_of("/?"));
  std::string path(target.substr(authority.size()));
  if (!path.starts_with('/')) path.insert(0, 1, '/');
  return AbsoluteTarget{std::string(authority), path};
}

}  // namespace lockstep::http
