// SPDX-License-Identifier: Apache-2.0
#include <fmt/format.h>

#include <charconv>
#include <iterator>

#include "bench/load/put_protocols.hpp"
#include "bench/support/fatal.hpp"

namespace lockstep::bench {
namespace {

[[noreturn]] void bad_reply(std::string_view text) {
  fatal(fmt::format("unexpected reply: {}", text.substr(0, 400)));
}

std::uint32_t parse_number(std::string_view text) {
  std::uint32_t number = 0;
  if (std::from_chars(text.data(), text.data() + text.size(), number).ec != std::errc()) bad_reply(text);
  return number;
}

class Nats final : public Protocol {
 public:
  Nats(std::uint32_t connection, std::string_view value)
      : inbox_(fmt::format("_INBOX.load{}.", connection)), value_(value) {}

  void start_handshake(std::string& out) override {
    out += fmt::format("CONNECT {{\"verbose\":false,\"pedantic\":false}}\r\nSUB {}* 1\r\nPING\r\n", inbox_);
  }
  bool is_ready() const override { return is_ready_; }

  void encode(std::uint32_t slot, std::uint64_t index, std::string& out) override {
    fmt::format_to(std::back_inserter(out), "PUB bench.put {}{} {}\r\n{}{}\r\n", inbox_, slot,
                   key_bytes + value_.size(), key_of(index), value_);
  }

  std::size_t decode(std::string_view input, Slots& completed, std::string& out) override {
    const std::size_t line_end = input.find("\r\n");
    if (line_end == std::string_view::npos) return 0;
    const std::string_view line = input.substr(0, line_end);
    const std::size_t line_bytes = line_end + 2;
    if (line.starts_with("-ERR")) bad_reply(line);
    if (line == "PING") out += "PONG\r\n";
    if (line == "PONG") is_ready_ = true;
    if (!line.starts_with("MSG ")) return line_bytes;
    const std::size_t payload_bytes = parse_number(line.substr(line.rfind(' ') + 1));
    if (input.size() < line_bytes + payload_bytes + 2) return 0;
    const std::string_view payload = input.substr(line_bytes, payload_bytes);
    if (!payload.starts_with("{\"stream\":") || !payload.contains("\"seq\":")) bad_reply(input);
    completed.push_back(parse_number(line.substr(4 + inbox_.size())));
    return line_bytes + payload_bytes + 2;
  }

 private:
  std::string inbox_;  ///< Prefix of the NATS reply subjects. Each request appends its ID (`slot`).
  std::string_view value_;
  bool is_ready_ = false;
};

}  // namespace

std::unique_ptr<Protocol> make_nats(std::uint32_t connection, std::string_view value) {
  return std::make_unique<Nats>(connection, value);
}

}  // namespace lockstep::bench
