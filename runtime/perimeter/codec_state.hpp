// SPDX-License-Identifier: Apache-2.0
#pragma once

/// What a protocol keeps for one connection. Client I/O thread only.

#include <cstddef>
#include <cstdint>
#include <span>
#include <string>

namespace lockstep {

/// The state that a codec keeps for one connection.
class CodecState {
 public:
  virtual ~CodecState() = default;
  /// Returns the memory that counts against the clients' limit.
  [[nodiscard]] virtual std::size_t memory_bytes() const = 0;
  /// Frees the memory that is not in use.
  virtual void shrink() {}
  /// Returns true if the state holds a partial request, which the client must finish within the frame timeout.
  [[nodiscard]] virtual bool is_unfinished() const { return false; }
};

/// Why the node closes a connection. The values are the close codes of WebSocket (RFC 6455, section 7.4).
enum class CloseCode : std::uint16_t {
  going_away = 1001,
  protocol_error = 1002,
  unsupported_data = 1003,
  policy_violation = 1008,
  too_large = 1009,
  try_again = 1013,
};

/// A layer between a connection's socket and its codec, such as WebSocket. The codec appends to the connection's
/// output as usual. The functions that take `output` frame those bytes in place.
class Framing : public CodecState {
 public:
  struct Decoded {
    std::span<const std::byte> bytes;  ///< For the codec. Valid until the thread's next decode().
    bool is_last = false;              ///< The client has closed the connection, or has broken the framing.
    bool needs_answer = false;         ///< The caller must call answer().
  };
  [[nodiscard]] virtual Decoded decode(std::span<const std::byte> bytes) = 0;
  /// Appends the responses to the client's control frames.
  virtual void answer(std::string& output) = 0;
  /// Sets the code of the last frame, unless it has one.
  virtual void set_close_code(CloseCode code) = 0;
  /// Appends the last frame. Later output is discarded.
  virtual void close(std::string& output) = 0;
  /// Makes `output` ready to send. The caller must then empty it.
  virtual void finish(std::string& output) = 0;
};

}  // namespace lockstep
