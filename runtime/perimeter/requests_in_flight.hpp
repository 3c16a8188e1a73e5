// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <algorithm>
#include <array>
#include <cstdint>

#include "base/metrics.hpp"

namespace lockstep {

/// Measures the latency of one connection's requests without storing a time for each request. Requests that arrive
/// together share one timestamp, and each reply is assumed to answer the oldest request. If all timestamps are in use,
/// new requests are averaged into the newest one. Client I/O thread only.
class RequestTimer {
 public:
  /// Records when input arrived. Latency is measured from this time, even if a pause delays submitting the requests.
  void receive(std::int64_t now_ns) { received_ns_ = now_ns; }

  void start(std::uint32_t requests) {
    if (requests == 0) return;
    if (end_ - begin_ < capacity) groups_[end_++ % capacity] = {received_ns_, 0};
    Group& newest = groups_[(end_ - 1) % capacity];
    newest.requests += requests;
    if (newest.arrival_ns != received_ns_)
      newest.arrival_ns += (received_ns_ - newest.arrival_ns) / newest.requests * requests;
  }

  void finish(std::uint32_t requests, std::int64_t now_ns, LatencyHistogram& latency) {
    while (requests != 0 && begin_ != end_) {
      Group& oldest = groups_[begin_ % capacity];
      const std::uint32_t finished = std::min(requests, oldest.requests);
      latency.add(now_ns - oldest.arrival_ns, finished);
      requests -= finished;
      oldest.requests -= finished;
      if (oldest.requests == 0) ++begin_;
    }
  }

 private:
  struct Group {
    std::int64_t arrival_ns;
    std::uint32_t requests;
  };
  static constexpr std::uint32_t capacity = 8;

  std::int64_t received_ns_ = 0;
  std::uint32_t begin_ = 0;
  std::uint32_t end_ = 0;
  std::array<Group, capacity> groups_{};
};

/// Counts one connection's unanswered requests, queries, and records that open or close its session. Subscriptions and
/// live queries do not count. Client I/O thread only.
class RequestsInFlight {
 public:
  [[nodiscard]] std::uint32_t count() const { return count_; }
  [[nodiscard]] bool empty() const { return count_ == 0; }
  /// A codec calls this for each request that it submits.
  void add() { ++count_; }
  void remove(std::uint32_t requests) { count_ -= requests; }

  /// Sets how many requests may be in flight at present.
  void set_allowance(std::uint32_t allowance) { allowance_ = allowance; }
  [[nodiscard]] bool is_at_limit() const { return count_ >= allowance_; }
  /// Returns true if at most half of the allowance is used, so that the next read can submit many requests.
  [[nodiscard]] bool has_much_room() const { return count_ <= allowance_ / 2; }

  [[nodiscard]] RequestTimer& timer() { return timer_; }

 private:
  std::uint32_t count_ = 0;
  std::uint32_t allowance_ = 0;
  RequestTimer timer_;
};

}  // namespace lockstep
