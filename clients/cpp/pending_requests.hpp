// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Keeps a copy of each unanswered request or query for resending, and assigns them consecutive numbers from 1. Storage
/// is reused, so a steady workload does not allocate. Not thread-safe.

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <cstring>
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
    entries_[index_of(number)].erased = true;
    --size_;
    advance_oldest_request();
    if (entries_.size() > 4 * size_) compact();
    return true;
  }
  /// Appends pending frame `number` to `output`. If the frame is a request, it also tells the node that the replies to
  /// requests below oldest_request() are no longer needed.
  void append_to(std::string& output, std::uint64_t number) const {
    wire::FrameHeader header = at(number).header;
    if (header.kind == wire::FrameKind::request)
      header.ack_distance = static_cast<std::uint16_t>(number - oldest_request_);
    append_frame(output, header, std::as_bytes(std::span(payloads_)).subspan(at(number).offset, header.length));
  }

  [[nodiscard]] bool contains(std::uint64_t number) const {
    const std::size_t index = index_of(number);
    return index != entries_.size() && entries_[index].header.request == number && !entries_[index].erased;
  }
  /// Returns true if `number` is pending and is not a query.
  [[nodiscard]] bool is_request(std::uint64_t number) const {
    return contains(number) && at(number).header.kind == wire::FrameKind::request;
  }
  [[nodiscard]] std::uint32_t payload_bytes(std::uint64_t number) const { return at(number).header.length; }
  [[nodiscard]] bool empty() const { return size_ == 0; }
  [[nodiscard]] std::size_t size() const { return size_; }
  [[nodiscard]] std::size_t stored_bytes() const { return payloads_.size(); }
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

  /// Returns the index of the first entry whose request number is at least `number`.
  [[nodiscard]] std::size_t index_of(std::uint64_t number) const {
    // Numbers are consecutive, so this guess is correct unless compact() has removed a later entry.
    const std::size_t guess = entries_.size() - (next_ - number);
    if (guess < entries_.size() && entries_[guess].header.request == number) return guess;
    const auto found =
        std::ranges::lower_bound(entries_, number, {}, [](const Entry& each) { return each.header.request; });
    return static_cast<std::size_t>(found - entries_.begin());
  }
  [[nodiscard]] const Entry& at(std::uint64_t number) const { return entries_[index_of(number)]; }
  void advance_oldest_request() {
    while (oldest_request_ != next_ &&
           (!contains(oldest_request_) || at(oldest_request_).header.kind != wire::FrameKind::request))
      ++oldest_request_;
  }
  /// Discards the erased entries and their payloads.
  void compact() {
    std::erase_if(entries_, [](const Entry& entry) { return entry.erased; });
    std::size_t bytes = 0;
    for (Entry& entry : entries_) {
      std::memmove(payloads_.data() + bytes, payloads_.data() + entry.offset, entry.header.length);
      entry.offset = bytes;
      bytes += entry.header.length;
    }
    payloads_.resize(bytes);
  }

  std::vector<Entry> entries_;  ///< Sorted by number.
  std::string payloads_;
  std::size_t size_ = 0;
  std::uint64_t oldest_request_ = 1;
  std::uint64_t next_ = 1;
};

}  // namespace lockstep::client
