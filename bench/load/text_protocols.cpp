// SPDX-License-Identifier: Apache-2.0
#include <fmt/format.h>

#include <charconv>
#include <iterator>
#include <queue>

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
  std::string inbox_;  ///< Prefix of the NATS reply subjects. The request's slot number is appended.
  std::string_view value_;
  bool is_ready_ = false;
};

std::string base64(std::string_view bytes) {
  constexpr std::string_view digits = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
  std::string text;
  for (std::size_t i = 0; i < bytes.size(); i += 3) {
    std::uint32_t bits = 0;
    for (std::size_t j = 0; j < 3; ++j)
      bits = bits << 8U | (i + j < bytes.size() ? static_cast<unsigned char>(bytes[i + j]) : 0U);
    for (std::size_t j = 0; j < 4; ++j) text += i + j <= bytes.size() ? digits[bits >> (18 - 6 * j) & 63U] : '=';
  }
  return text;
}

class EtcdHttp final : public Protocol {
 public:
  explicit EtcdHttp(std::string_view value) : value_(base64(value)) {}

  void encode(std::uint32_t slot, std::uint64_t index, std::string& out) override {
    const std::string body = fmt::format(R"({{"key":"{}","value":"{}"}})", base64(key_of(index)), value_);
    fmt::format_to(std::back_inserter(out), "POST /v3/kv/put HTTP/1.1\r\nHost: etcd\r\nContent-Length: {}\r\n\r\n{}",
                   body.size(), body);
    pending_.push(slot);
  }

  std::size_t decode(std::string_view input, Slots& completed, std::string&) override {
    constexpr std::string_view length_name = "\r\nContent-Length: ";
    const std::size_t head_end = input.find("\r\n\r\n");
    if (head_end == std::string_view::npos) return 0;
    const std::string_view head = input.substr(0, head_end);
    const std::size_t length_at = head.find(length_name);
    if (!head.starts_with("HTTP/1.1 200") || length_at == std::string_view::npos) bad_reply(input);
    const std::size_t body_bytes = parse_number(head.substr(length_at + length_name.size()));
    if (input.size() < head_end + 4 + body_bytes) return 0;
    const std::string_view body = input.substr(head_end + 4, body_bytes);
    if (pending_.empty() || !body.contains("\"revision\":")) bad_reply(body);
    completed.push_back(pending_.front());
    pending_.pop();
    return head_end + 4 + body_bytes;
  }

 private:
  std::string value_;
  std::queue<std::uint32_t> pending_;  ///< Slots of the unanswered requests, in the order their replies will arrive.
};

}  // namespace

std::unique_ptr<Protocol> make_nats(std::uint32_t connection, std::string_view value) {
  return std::make_unique<Nats>(connection, value);
}

std::unique_ptr<Protocol> make_etcd_http(std::string_view value) {
  return std::make_unique<EtcdHttp>(value);
}

}  // namespace lockstep::bench
