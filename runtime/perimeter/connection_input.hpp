// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Holds the bytes that a client has sent and its codec has not consumed. An idle connection holds none.
///
///     socket ──▶ unread() ──▶ TLS, framing ──▶ | consumed | offered to the codec | for later turns |
///                                                         └────────────── pending() ──────────────┘
///
/// Bytes are copied here only if they must wait. Client I/O thread only.

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include "runtime/perimeter/buffer_pool.hpp"

namespace lockstep {

/// Bytes from a socket that wait for the connection's turn. Each is copied once, however many arrive.
class UnreadBytes {
 public:
  /// Draws its buffers from `pool`, and returns them there.
  void append(std::span<const std::byte> bytes, BufferPool& pool);
  /// Returns the first bytes, and at least one.
  [[nodiscard]] std::span<const std::byte> front() const {
    return std::as_bytes(std::span(buffers_.front())).subspan(taken_bytes_);
  }
  /// Removes and returns up to `max_bytes` of front(). They are valid until the next call of any other function.
  [[nodiscard]] std::span<const std::byte> take(std::size_t max_bytes);
  /// Call after each take(), once its bytes have been used.
  void release_taken(BufferPool& pool);
  void clear(BufferPool& pool);

  [[nodiscard]] std::size_t size() const { return size_; }
  [[nodiscard]] std::size_t memory_bytes() const { return memory_bytes_; }

 private:
  std::vector<std::string> buffers_;
  std::size_t taken_bytes_ = 0;  ///< Of the first buffer.
  std::size_t size_ = 0;
  std::size_t memory_bytes_ = 0;
};

class ConnectionInput {
 public:
  /// The new input of one turn.
  static constexpr std::size_t turn_bytes = 8U << 10U;

  [[nodiscard]] UnreadBytes& unread() { return unread_; }
  [[nodiscard]] const UnreadBytes& unread() const { return unread_; }

  /// Returns the pending bytes, followed by `bytes`. Call keep() with those that the codec leaves.
  [[nodiscard]] std::span<const std::byte> add(std::span<const std::byte> bytes) {
    if (bytes.size() > turn_bytes) later_bytes_ = bytes.size() - turn_bytes;
    if (buffer_.empty()) return bytes;

    buffer_.append(reinterpret_cast<const char*>(bytes.data()), bytes.size());
    return pending();
  }
  /// Makes `rest` the pending bytes. It must be the end of the latest result of add() or pending().
  void keep(std::span<const std::byte> rest, BufferPool& pool);
  [[nodiscard]] std::span<const std::byte> pending() const {
    return std::as_bytes(std::span(buffer_)).subspan(consumed_bytes_);
  }
  [[nodiscard]] bool has_pending() const { return !buffer_.empty(); }

  /// Returns how many of the last pending bytes the codec gets only in later turns.
  [[nodiscard]] std::size_t later_bytes() const { return later_bytes_; }
  void begin_next_turn() { later_bytes_ -= std::min(later_bytes_, turn_bytes); }
  /// Returns the number of received bytes that the codec has not seen.
  [[nodiscard]] std::size_t backlog_bytes() const { return later_bytes_ + unread_.size(); }

  /// Says whether the codec has left a complete request, which it must be offered again.
  void set_must_retry(bool must_retry) { must_retry_ = must_retry; }
  [[nodiscard]] bool must_retry() const { return must_retry_; }
  /// Says whether the pending requests wait until the client has read its replies.
  void set_awaits_output(bool awaits_output) { awaits_output_ = awaits_output; }
  [[nodiscard]] bool awaits_output() const { return awaits_output_; }
  /// Says whether the latest turn had all the input that it could take, so that more is likely.
  void set_has_filled_turn(bool has_filled_turn) { has_filled_turn_ = has_filled_turn; }
  [[nodiscard]] bool has_filled_turn() const { return has_filled_turn_; }
  /// Notes that the framing has reported the end of the input.
  void note_end() { has_ended_ = true; }
  [[nodiscard]] bool has_ended() const { return has_ended_; }

  /// Joins the pending and the unread bytes in one buffer, to which the caller may append. For a handover.
  [[nodiscard]] std::string& join(BufferPool& pool);
  void clear(BufferPool& pool);
  [[nodiscard]] std::size_t memory_bytes() const { return buffer_.capacity() + unread_.memory_bytes(); }

 private:
  void drop_consumed();

  std::string buffer_;
  std::size_t consumed_bytes_ = 0;  // At the start of buffer_.
  std::size_t later_bytes_ = 0;     // At the end of buffer_.
  UnreadBytes unread_;
  bool must_retry_ = false;
  bool awaits_output_ = false;
  bool has_filled_turn_ = false;
  bool has_ended_ = false;
};

/// Counts the input of one connection that has had no result, such as padding or requests that are rejected.
class UselessInput {
 public:
  /// Notes that the codec has rejected input for a fault of the client.
  void note_fault() { has_fault_ = true; }
  /// Returns true if note_fault() was called since the last call.
  [[nodiscard]] bool take_fault() { return std::exchange(has_fault_, false); }

  /// Returns true if the client has sent too much within one period, and nothing else. `bytes` may be negative.
  [[nodiscard]] bool add(std::int64_t bytes, std::int64_t steady_ns) {
    if (bytes_ <= 0 || steady_ns - since_ns_ > period_ns) {
      bytes_ = 0;
      since_ns_ = steady_ns;
    }
    bytes_ += bytes;
    return bytes_ > max_bytes;
  }
  /// Call after input that was of use.
  void reset() { bytes_ = 0; }

 private:
  static constexpr std::int64_t max_bytes = 256 << 10;
  static constexpr std::int64_t period_ns = 10'000'000'000;

  std::int64_t bytes_ = 0;
  std::int64_t since_ns_ = 0;
  bool has_fault_ = false;
};

}  // namespace lockstep
