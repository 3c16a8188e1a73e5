// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The client's side of a WebSocket, without I/O. It shares no code with the node, and aborts if the node's output
/// breaks RFC 6455.

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "lockstep/detail/assert.hpp"

namespace lockstep::testing {

/// Returns the opening handshake, with the key of the example in RFC 6455.
inline std::string websocket_request(const std::string& headers = "") {
  return "GET /v1/session HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
         "Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n" +
         headers + "\r\n";
}

enum class Opcode : std::uint8_t { continuation = 0, text = 1, binary = 2, close = 8, ping = 9, pong = 10 };

inline std::string websocket_frame(Opcode opcode, std::string_view payload, bool is_final = true) {
  constexpr std::string_view mask = "\x37\xfa\x21\x3d";
  const int length_bytes = payload.size() < 126 ? 0 : payload.size() <= UINT16_MAX ? 2 : 8;
  const std::size_t short_length = length_bytes == 0 ? payload.size() : length_bytes == 2 ? 126 : 127;
  std::string frame{static_cast<char>((is_final ? 0x80 : 0) | std::to_underlying(opcode)),
                    static_cast<char>(0x80 | short_length)};
  for (int i = length_bytes - 1; i >= 0; --i) frame += static_cast<char>(payload.size() >> (8 * i));
  frame += mask;
  for (std::size_t i = 0; i != payload.size(); ++i) frame += static_cast<char>(payload[i] ^ mask[i % 4]);
  return frame;
}

class WebSocketClient {
 public:
  /// Returns what to write to the socket in order to send `bytes`. They wait until the node has accepted the handshake,
  /// so call this again after unwrap(), with or without further bytes.
  [[nodiscard]] std::string wrap(std::string_view bytes) {
    unsent_ += bytes;
    if (!std::exchange(has_asked_, true)) return websocket_request();
    if (!is_open_ || unsent_.empty()) return "";
    return websocket_frame(Opcode::binary, std::exchange(unsent_, {}));
  }

  /// Takes bytes from the socket, and returns the contents of the binary messages that they complete.
  [[nodiscard]] std::string unwrap(std::string_view bytes) {
    unread_ += bytes;
    if (!is_open_) read_response();
    std::string stream;
    while (is_open_ && read_frame(stream)) {
    }
    return stream;
  }

  std::vector<std::string> pongs;
  std::optional<int> close_status;
  std::size_t largest_message_bytes = 0;

 private:
  [[nodiscard]] std::size_t byte_at(std::size_t index) const { return static_cast<std::uint8_t>(unread_[index]); }

  void read_response() {
    const std::size_t end = unread_.find("\r\n\r\n");
    if (end == std::string::npos) return;
    LOCKSTEP_ASSERT(unread_.starts_with("HTTP/1.1 101 ") &&
                        unread_.find("Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n") < end,
                    "the node must accept the handshake");
    unread_.erase(0, end + 4);
    is_open_ = true;
  }

  bool read_frame(std::string& stream) {
    LOCKSTEP_ASSERT(unread_.empty() || !close_status, "nothing may follow a close frame");
    if (unread_.size() < 2) return false;
    LOCKSTEP_ASSERT(byte_at(0) >> 4U == 8 && byte_at(1) < 128, "a node's frame must be final and unmasked");
    const std::size_t header_bytes = byte_at(1) < 126 ? 2 : byte_at(1) == 126 ? 4 : 10;
    if (unread_.size() < header_bytes) return false;
    std::size_t length = header_bytes == 2 ? byte_at(1) : 0;
    for (std::size_t i = 2; i != header_bytes; ++i) length = length << 8U | byte_at(i);
    if (unread_.size() < header_bytes + length) return false;
    const std::string_view payload = std::string_view(unread_).substr(header_bytes, length);
    switch (static_cast<Opcode>(byte_at(0) & 15U)) {
      case Opcode::binary:
        stream += payload;
        largest_message_bytes = std::max(largest_message_bytes, length);
        break;
      case Opcode::pong:
        pongs.emplace_back(payload);
        break;
      case Opcode::close:
        close_status = length < 2 ? 0 : static_cast<int>(byte_at(2) << 8U | byte_at(3));
        break;
      default:
        LOCKSTEP_ASSERT(false, "a node must send only binary, pong and close frames");
    }
    unread_.erase(0, header_bytes + length);
    return true;
  }

  bool has_asked_ = false;
  bool is_open_ = false;
  std::string unsent_;
  std::string unread_;
};

}  // namespace lockstep::testing
