// SPDX-License-Identifier: Apache-2.0
#include "runtime/perimeter/forwarding_header.hpp"

#include <fmt/format.h>
#include <openssl/crypto.h>

#include <span>
#include <sstream>

#include "runtime/io/sockets.hpp"

namespace lockstep {
namespace {

std::string with_tag(std::string_view text, const HashSecret& key) {
  return fmt::format("{} {:016x}", text, siphash13(key, std::as_bytes(std::span(text))));
}

}  // namespace

std::string ForwardingHeader::encode(const HashSecret& key) const {
  const std::string text = fmt::format("{}{} {} {}", prefix, protocol, endpoints.remote.host, endpoints.local.text());
  return with_tag(text, key) + '\n';
}

std::optional<ForwardingHeader> ForwardingHeader::decode(std::string_view line, const HashSecret& key) {
  if (!line.starts_with(prefix)) return std::nullopt;

  const std::string expected = with_tag(line.substr(0, line.rfind(' ')), key);
  const bool is_authentic =
      expected.size() == line.size() && CRYPTO_memcmp(expected.data(), line.data(), line.size()) == 0;
  if (!is_authentic) return std::nullopt;

  ForwardingHeader header;
  std::string local;
  std::istringstream words{std::string(line.substr(prefix.size()))};
  words >> header.protocol >> header.endpoints.remote.host >> local;
  header.endpoints.local = parse_endpoint(local).value_or(io::Endpoint{});
  return header;
}

}  // namespace lockstep
