// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Measures the latency of one connection's requests without storing a time for each request. Requests that arrive
/// together share one timestamp, and each reply is assumed to answer the oldest request. If all timestamps are in use,
/// new requests are averaged into the newest one. Client I/O thread only.

#include <algorithm>
#include <array>
#include <cstdint>

#include "base/metrics.hpp"

namespace lockstep {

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

}  // namespace lockstep
