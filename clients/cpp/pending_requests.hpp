// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Keeps a copy of each unanswered request or query for resending, and assigns them consecutive numbers from 1. Storage
/// is reused, so a steady workload does not allocate. Not thread-safe.

#include <cstddef>
#include <cstdint>
#include <span>
#include <string>
#include <vector>

#include "lockstep/wire.hpp"

namespace lockstep::client {

/// Appends an encoded frame to `output`.
inline void append_frame(std::string& output, wire::FrameHeader header, std::span<const std::byte> payload) {
  header.length = static_cast<std::uint32_t>(payload.size());
  output.append(reinterpret_cast<const char*>(&header), sizeof header);
  output.append(reinterpret_cast<const char*>(payload.data()), payload.size());
}

class PendingRequests {
 public:
  /// Stores a copy of the frame and returns its number.
  std::uint64_t add(wire::FrameHeader header, std::span<const std::byte> payload) {
    header.request = next_++;
    header.length = static_cast<std::uint32_t>(payload.size());
    entries_.push_back({header, payloads_.size()});
    payloads_.append(reinterpret_cast<const char*>(payload.data()), payload.size());
    ++size_;
    advance_oldest_request();
    return header.request;
  }
  /// Removes request `number`. Returns false if it was not pending.
  bool erase(std::uint64_t number) {
    if (!contains(number)) return false;
    entries_[number - first_].erased = true;
    --size_;
    advance_oldest_request();
    while (oldest_ != next_ && at(oldest_).erased) ++oldest_;
    if (oldest_ - first_ > 3 * (next_ - oldest_)) compact();
    return true;
  }
  /// Appends pending frame `number` to `output`. A request frame also acknowledges the replies before oldest_request().
  void append_to(std::string& output, std::uint64_t number) const {
    wire::FrameHeader header = at(number).header;
    if (header.kind == wire::FrameKind::request)
      header.ack_distance = static_cast<std::uint16_t>(number - oldest_request_);
    append_frame(output, header, std::as_bytes(std::span(payloads_)).subspan(at(number).offset, header.length));
  }

  [[nodiscard]] bool contains(std::uint64_t number) const {
    return number >= oldest_ && number < next_ && !at(number).erased;
  }
  [[nodiscard]] bool empty() const { return size_ == 0; }
  [[nodiscard]] std::size_t size() const { return size_; }
  [[nodiscard]] std::uint64_t next_number() const { return next_; }
  /// Returns the number of the oldest pending request, ignoring queries, or next_number() if there is none.
  [[nodiscard]] std::uint64_t oldest_request() const { return oldest_request_; }
  /// Returns the distance from the oldest pending request number to the next number, or 0 if no request is pending.
  [[nodiscard]] std::uint64_t window_used() const { return next_ - oldest_request_; }
  /// Returns the numbers of all pending requests and queries in ascending order.
  [[nodiscard]] std::vector<std::uint64_t> numbers() const {
    std::vector<std::uint64_t> found;
    for (const Entry& entry : entries_)
      if (!entry.erased) found.push_back(entry.header.request);
    return found;
  }

 private:
  struct Entry {
    wire::FrameHeader header;
    std::size_t offset = 0;  ///< Start of the payload in payloads_.
    bool erased = false;
  };

  [[nodiscard]] const Entry& at(std::uint64_t number) const { return entries_[number - first_]; }
  void advance_oldest_request() {
    while (oldest_request_ != next_ &&
           (at(oldest_request_).erased || at(oldest_request_).header.kind != wire::FrameKind::request))
      ++oldest_request_;
  }
  /// Discards the entries below oldest_.
  void compact() {
    const std::size_t bytes = empty() ? payloads_.size() : at(oldest_).offset;
    payloads_.erase(0, bytes);
    entries_.erase(entries_.begin(), entries_.begin() + static_cast<std::ptrdiff_t>(oldest_ - first_));
    for (Entry& entry : entries_) entry.offset -= bytes;
    first_ = oldest_;
  }

  std::vector<Entry> entries_;  ///< One for each number in [first_, next_).
  std::string payloads_;
  std::size_t size_ = 0;
  // first_ <= oldest_ <= oldest_request_ <= next_.
  std::uint64_t first_ = 1;
  std::uint64_t oldest_ = 1;
  std::uint64_t oldest_request_ = 1;
  std::uint64_t next_ = 1;
};

}  // namespace lockstep::client
