// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The server side of a connection, for both epoll and io_uring. Each reply overwrites its request in the buffer. One
/// buffer is sent while the next fills, and only one send is in flight, which keeps replies in order. A sent buffer is
/// reused only after the kernel releases it (for a zero-copy send, after the client's TCP ACK). Not thread-safe.

#include <array>
#include <cstddef>
#include <cstdint>
#include <cstring>
#include <span>

#include "lockstep/detail/assert.hpp"

namespace lockstep::bench {

// The 64-byte message of the benchmark service. A reply echoes its request and adds a digest of it, so the client can
// detect a mismatched reply.
//
//     0        4       8        16       24            64
//     +--------+-------+--------+--------+-------------+
//     | length | kind  | number | digest | payload     |
//     +--------+-------+--------+--------+-------------+
//
// Integers use host byte order.

enum class MessageKind : std::uint32_t { request = 1, reply = 2 };

struct Message {
  std::uint32_t length;  ///< Number of bytes after this field; always 60.
  MessageKind kind;
  std::uint64_t number;  ///< Identifies the request.
  std::uint64_t digest;  ///< In a reply, the hash of the request. In a request, 0.
  std::array<std::uint64_t, 5> payload;
};
inline constexpr std::size_t message_bytes = 64;
static_assert(sizeof(Message) == message_bytes);
static_assert(offsetof(Message, kind) == 4 && offsetof(Message, number) == 8 && offsetof(Message, digest) == 16 &&
              offsetof(Message, payload) == 24);

/// The finalizer of SplitMix64 (Steele, Lea, Flood 2014).
[[nodiscard]] inline std::uint64_t mix(std::uint64_t value) {
  value = (value ^ (value >> 30)) * 0xbf58476d1ce4e5b9;
  value = (value ^ (value >> 27)) * 0x94d049bb133111eb;
  return value ^ (value >> 31);
}

[[nodiscard]] inline Message request_of(std::uint64_t number) {
  Message message{message_bytes - sizeof(std::uint32_t), MessageKind::request, number, 0, {}};
  for (std::uint64_t& word : message.payload) word = mix(++number);
  return message;
}

/// Returns the digest that the reply to `request` must contain.
[[nodiscard]] inline std::uint64_t digest_of(const Message& request) {
  std::uint64_t digest = request.number;
  for (const std::uint64_t word : request.payload) digest = mix(digest ^ word);
  return digest;
}

[[nodiscard]] inline bool is_well_formed(const Message& message, MessageKind kind) {
  return message.length == message_bytes - sizeof message.length && message.kind == kind;
}

/// Simulates request processing with arithmetic that the compiler cannot remove.
inline void work(std::uint64_t work_rounds) {
  std::uint64_t value = work_rounds;
  for (std::uint64_t i = 0; i < work_rounds; ++i) value = mix(value);
  asm volatile("" : : "r"(value));
}

/// Returns the number of work() rounds that take `nanoseconds` on an idle CPU.
[[nodiscard]] std::uint64_t calibrate_work(std::uint64_t nanoseconds);

class Connection {
 public:
  static constexpr std::size_t buffer_bytes = 4096;
  static constexpr std::size_t buffers = 8;
  static constexpr std::size_t memory_bytes = buffers * buffer_bytes;

  /// `memory` must hold memory_bytes and outlive the connection.
  Connection(int fd, std::byte* memory) : fd_(fd), memory_(memory) {}

  [[nodiscard]] int fd() const { return fd_; }

  /// Returns the space for the next receive.
  [[nodiscard]] std::span<std::byte> free_space() { return {filling() + filled_, buffer_bytes - filled_}; }
  /// Handles the requests in the `bytes` bytes just received into free_space(). Returns the number of replies produced.
  std::size_t received(std::size_t bytes, std::uint64_t work_rounds);
  /// Like received(), but first copies the bytes from another buffer.
  std::size_t take(std::span<const std::byte> bytes, std::uint64_t work_rounds) {
    LOCKSTEP_ASSERT(bytes.size() <= free_space().size(), "a client must not exceed its pipeline depth");
    std::memcpy(free_space().data(), bytes.data(), bytes.size());
    return received(bytes.size(), work_rounds);
  }

  /// Returns true if replies are pending, no send is in flight and another buffer is free.
  [[nodiscard]] bool can_send() const { return replied_ > 0 && !sending_ && held_ + 1 < buffers; }
  [[nodiscard]] bool is_sending() const { return sending_; }
  /// Starts a send and returns the reply bytes to write, which stay valid until released(). Requires can_send().
  [[nodiscard]] std::span<const std::byte> start_send();
  /// Marks the current send as complete.
  void sent() { sending_ = false; }
  /// Frees the buffer of the oldest send. Call exactly once per send.
  void released() { --held_; }

 private:
  [[nodiscard]] std::byte* filling() { return memory_ + current_ * buffer_bytes; }

  int fd_;
  std::byte* memory_;
  std::size_t current_ = 0;  // Index of the buffer being filled.
  std::size_t filled_ = 0;   // Bytes in the current buffer.
  std::size_t replied_ = 0;  // Bytes of the current buffer in which replies have overwritten the requests.
  std::size_t held_ = 0;     // Number of send buffers that the kernel may still be using.
  bool sending_ = false;
};

}  // namespace lockstep::bench
