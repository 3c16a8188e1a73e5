// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Bounds the memory that the unread replies to a client's queries take. A small query can have a large reply, so the
/// limit on requests in flight does not.
///
///     executor: LargeReplies ──returns the query──▶ connection: PostponedQueries ──resume()──▶ ResumedQueries
///         ▲                                                                                         │
///         └─────────────────────────────────────────forward()───────────────────────────────────────┘
///
/// An executor returns a client's queries unanswered once it has sent that client enough large replies. It also returns
/// all later ones, which keeps them in order. The connection submits them again when all have come back and the client
/// has read its replies. Their higher QueryFrame::resumption then gives the client a new allowance.
///
/// Each object is used by one thread.

#include <cstring>
#include <span>
#include <string>
#include <unordered_map>
#include <utility>

#include "lockstep/detail/assert.hpp"
#include "runtime/core/frames.hpp"

namespace lockstep {

/// Counts the large replies that one executor has sent to each connection.
class LargeReplies {
 public:
  static constexpr std::uint32_t min_reply_bytes = 4U << 10U;
  static constexpr std::uint64_t allowance_bytes = 512U << 10U;

  void note_reply(const QueryFrame& query, std::uint32_t reply_bytes) {
    if (reply_bytes < min_reply_bytes) [[likely]]
      return;
    const auto entry = sent_.try_emplace(query.route, Sent{.resumption = query.resumption}).first;
    entry->second.bytes += reply_bytes;
    has_news_ = true;
  }
  [[nodiscard]] bool empty() const { return sent_.empty(); }
  /// Returns true if the executor must return `query` instead of running it.
  [[nodiscard]] bool postpones(const QueryFrame& query) {
    const auto found = sent_.find(query.route);
    if (found == sent_.end()) return false;
    Sent& sent = found->second;
    if (query.resumption > sent.resumption) sent = {.resumption = query.resumption};
    if (sent.bytes < allowance_bytes) return false;
    sent.has_postponed = true;
    return true;
  }

  /// Returns true if forget() has work.
  [[nodiscard]] bool has_news() const { return has_news_; }
  /// Forgets the connections that have no postponed queries. Once no query is queued, the client I/O threads have seen
  /// the large replies before they admit many more.
  void forget(bool has_queued_queries) {
    constexpr std::size_t max_clients = 4096;  // A client that disconnects while it is postponed leaves its entry.
    if (has_queued_queries && sent_.size() < 16 * max_clients) return;
    has_news_ = false;
    if (sent_.size() >= max_clients) return sent_.clear();
    std::erase_if(sent_, [](const auto& each) { return !each.second.has_postponed; });
  }

 private:
  struct Sent {
    std::uint64_t bytes = 0;  ///< Since the connection's queries were last resumed.
    std::uint32_t resumption = 0;
    bool has_postponed = false;
  };

  std::unordered_map<RouteId, Sent> sent_;
  bool has_news_ = false;
};

/// A queue of QueryFrames, each followed by its payload.
class QueryQueue {
 public:
  [[nodiscard]] bool empty() const { return count_ == 0; }
  [[nodiscard]] std::uint32_t count() const { return count_; }
  [[nodiscard]] std::size_t bytes() const { return frames_.size(); }

  void push(std::span<const std::byte> frame) {
    frames_.append(reinterpret_cast<const char*>(frame.data()), frame.size());
    ++count_;
  }
  [[nodiscard]] QueryFrame front_header() const {
    LOCKSTEP_ASSERT(!empty(), "an empty queue has no query");
    QueryFrame header;
    std::memcpy(&header, &frames_[front_], sizeof header);
    return header;
  }
  /// The frame may be unaligned.
  [[nodiscard]] std::span<const std::byte> front() const {
    return std::as_bytes(std::span(frames_)).subspan(front_, sizeof(QueryFrame) + front_header().length);
  }
  void pop() {
    front_ += front().size();
    --count_;
    if (!empty()) return;
    std::string().swap(frames_);
    front_ = 0;
  }

 private:
  std::string frames_;
  std::size_t front_ = 0;
  std::uint32_t count_ = 0;
};

/// Queries of one connection that wait for room in the executors' rings.
struct ResumedQueries {
  QueryQueue queue;
  std::uint32_t resumption = 0;

  /// Writes queries to `claim(const QueryFrame&, bytes)` until that returns an empty span. Returns their number.
  int forward(auto&& claim) {
    int forwarded = 0;
    for (; !queue.empty(); ++forwarded) {
      QueryFrame header = queue.front_header();
      const std::span<const std::byte> frame = queue.front();
      const std::span<std::byte> to = claim(header, frame.size());
      if (to.empty()) break;
      header.resumption = resumption;
      std::memcpy(to.data(), frame.data(), frame.size());
      std::memcpy(to.data(), &header, sizeof header);
      queue.pop();
    }
    return forwarded;
  }
};

/// The queries that executors have returned to one connection.
class PostponedQueries {
 public:
  /// An executor returns what it does not answer, so resuming all queries each time would take quadratic time.
  static constexpr std::size_t resumed_bytes = 64U << 10U;

  [[nodiscard]] std::uint32_t count() const { return count_; }
  [[nodiscard]] std::size_t bytes() const { return returned_.bytes() + unresumed_.bytes(); }

  void add(std::span<const std::byte> frame) {
    returned_.push(frame);
    ++count_;
  }
  /// Removes the oldest queries. Call only when none of the connection's queries is at an executor.
  [[nodiscard]] ResumedQueries resume() {
    QueryQueue oldest = std::exchange(returned_, {});
    if (unresumed_.empty()) std::swap(oldest, unresumed_);
    while (oldest.bytes() < resumed_bytes && !unresumed_.empty()) {
      oldest.push(unresumed_.front());
      unresumed_.pop();
    }
    count_ = unresumed_.count();
    ++resumptions_;
    return {std::move(oldest), resumptions_};
  }

 private:
  QueryQueue returned_;   // Since the last resume().
  QueryQueue unresumed_;  // Returned before that. These are newer than returned_.
  std::uint32_t count_ = 0;
  std::uint32_t resumptions_ = 0;
};

}  // namespace lockstep
