// SPDX-License-Identifier: Apache-2.0
#include "runtime/perimeter/forwarding_header.hpp"

#include <fmt/format.h>
#include <openssl/crypto.h>

#include <algorithm>
#include <span>
#include <sstream>
#include <utility>

#include "base/text.hpp"
#include "runtime/io/sockets.hpp"

namespace lockstep {
namespace {

constexpr std::string_view client_word = "client ";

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

std::string forwarded_size_line(std::size_t bytes) {
  return fmt::format("{}\n", bytes);
}

std::string forwarded_client_line(Principal client) {
  return fmt::format("{}{}\n", client_word, client);
}

bool ForwardedReplyDecoder::decode(std::string_view input, std::string& output) {
  constexpr std::size_t max_line_bytes = 32;
  while (!input.empty() && !client_) {
    const std::string_view data = input.substr(0, remaining_bytes_);
    output += data;
    input.remove_prefix(data.size());
    remaining_bytes_ -= data.size();

    const std::size_t newline = input.find('\n');
    line_ += input.substr(0, std::min(newline, max_line_bytes));
    if (line_.size() >= max_line_bytes) return false;
    if (newline == std::string_view::npos) return true;

    input.remove_prefix(newline + 1);
    if (!take_line()) return false;
  }

  output += input;
  return true;
}

bool ForwardedReplyDecoder::take_line() {
  const std::string line = std::exchange(line_, {});
  if (line.starts_with(client_word)) {
    client_ = parse_decimal<Principal>(line.substr(client_word.size()));
    return client_.has_value();
  }

  remaining_bytes_ = parse_decimal<std::size_t>(line).value_or(0);
  return remaining_bytes_ != 0;
}

}  // namespace lockstep
