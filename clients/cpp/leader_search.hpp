// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Decides which node a Session connects to, and when. After trying every node once, the search pauses and starts over.
/// The pause is 1/8 of the outage so far, which keeps failover fast and limits retries during long outages. Not
/// thread-safe.

#include <algorithm>
#include <chrono>
#include <cstddef>
#include <optional>
#include <utility>

namespace lockstep::client {

using Instant = std::chrono::steady_clock::time_point;

/// Returns `now + timeout`, or Instant::max() if the sum would overflow.
[[nodiscard]] inline Instant deadline_after(Instant now, std::chrono::milliseconds timeout) {
  return timeout < std::chrono::floor<std::chrono::milliseconds>(Instant::max() - now) ? now + timeout : Instant::max();
}

/// Settings of the search for the leader. ClientOptions documents the timeouts.
struct SearchOptions {
  std::size_t nodes = 1;
  std::chrono::milliseconds connect_timeout{2'000};
  std::chrono::milliseconds silence_timeout{2'000};
};

struct ConnectAttempt {
  std::size_t node = 0;
  Instant start_at;
  Instant connect_by;
  Instant handshake_by;
};

class LeaderSearch {
 public:
  explicit LeaderSearch(const SearchOptions& options) : options_(options) {}

  /// Chooses the node and time of the next connection attempt. After every node has been tried, the search pauses and
  /// starts over. It gives up instead, and returns nothing, if the client has never connected or if the pause would
  /// reach `deadline`.
  [[nodiscard]] std::optional<ConnectAttempt> next(Instant now, Instant deadline) {
    if (!std::exchange(searching_, true)) {
      if (redirects_ == 0) outage_since_ = now;
      // Once every node has replied not_leader, pause before trying them again.
      tried_ = redirects_ != 0 && redirects_ % options_.nodes == 0 ? options_.nodes : 0;
    }
    Instant start = now;
    if (tried_ == options_.nodes) {
      start += std::clamp<Instant::duration>((now - outage_since_) / 8, shortest_pause, longest_pause);
      tried_ = 0;
      searching_ = has_connected_ && start < deadline;
      if (!searching_) return std::nullopt;
    }
    if (tried_ == 0) round_end_ = std::min(deadline, start + options_.connect_timeout);
    // Split the remaining time equally among the untried nodes. The handshake of a reconnect may take longer than its
    // share, because the node must commit a journal record to resume the session.
    const Instant share = start + (round_end_ - start) / static_cast<int>(options_.nodes - tried_++);
    const Instant resume_by = std::max(share, std::min(deadline, start + options_.silence_timeout));
    return ConnectAttempt{node_, start, share, has_connected_ ? resume_by : share};
  }

  /// Updates the number of nodes to try. The number must not decrease.
  void set_nodes(std::size_t nodes) { options_.nodes = nodes; }
  void skip_node() { node_ = (node_ + 1) % options_.nodes; }
  void on_handshake() {
    searching_ = false;
    has_connected_ = true;
  }
  /// Moves to the next node when the current one accepted the handshake but later replied not_leader.
  void on_redirect(Instant now) {
    if (redirects_++ == 0) outage_since_ = now;
    skip_node();
  }
  void on_reply() { redirects_ = 0; }

  [[nodiscard]] bool is_active() const { return searching_; }
  [[nodiscard]] Instant silence_deadline(Instant silent_since) const {
    return options_.nodes == 1 ? Instant::max() : silent_since + options_.silence_timeout;
  }

 private:
  static constexpr std::chrono::milliseconds shortest_pause{5};
  static constexpr std::chrono::milliseconds longest_pause{250};

  SearchOptions options_;
  std::size_t node_ = 0;
  std::size_t tried_ = 0;      ///< Number of nodes tried since the search last started over.
  std::size_t redirects_ = 0;  ///< Number of not_leader errors since the last reply.
  bool searching_ = false;
  bool has_connected_ = false;
  Instant outage_since_;
  Instant round_end_;
};

}  // namespace lockstep::client
