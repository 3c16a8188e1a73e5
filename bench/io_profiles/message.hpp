// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The 64-byte message of the benchmark service. A reply echoes its request and adds a digest of it, so the client can
/// detect a mismatched reply.
///
///     0        4       8        16       24            64
///     +--------+-------+--------+--------+-------------+
///     | length | kind  | number | digest | payload     |
///     +--------+-------+--------+--------+-------------+
///
/// Integers use host byte order.

#include <array>
#include <cstddef>
#include <cstdint>

namespace lockstep::bench {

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

}  // namespace lockstep::bench
