// SPDX-License-Identifier: Apache-2.0
#pragma once

/// One load generator thread. Connection c of C sends requests c, c + C, c + 2C, …, so no shared queue is needed. The
/// thread sleeps in epoll until a request is due or a reply arrives, unless it spins.

#include <atomic>
#include <cstdint>
#include <memory>
#include <vector>

#include "base/error.hpp"
#include "tools/load/load.hpp"
#include "tools/load/load_adapter.hpp"

namespace lockstep {

class LoadWorker {
 public:
  /// Creates the worker for connections `thread`, `thread + options.threads`, and so on.
  [[nodiscard]] static Result<std::unique_ptr<LoadWorker>> open(const LoadOptions& options, std::uint32_t thread,
                                                                const LoadAdapters& connections);
  ~LoadWorker();
  LoadWorker(const LoadWorker&) = delete;
  LoadWorker& operator=(const LoadWorker&) = delete;

  /// Runs until all requests complete or are lost. Request 0 is scheduled at steady time `start_ns`.
  void run(std::int64_t start_ns);

  /// Returns this worker's results after run(). elapsed_ns is not set; the caller computes it across all workers.
  [[nodiscard]] const LoadResult& result() const { return result_; }
  [[nodiscard]] std::int64_t last_reply_ns() const { return last_reply_ns_; }
  /// Returns the scheduled send time of the first request after warm-up, or INT64_MAX if there was none.
  [[nodiscard]] std::int64_t measured_from_ns() const { return measured_from_ns_; }
  /// Returns the number of replies so far. Thread-safe. Relaxed ordering suffices, as the count guards no other data.
  [[nodiscard]] std::uint64_t replies() const { return replies_.load(std::memory_order_relaxed); }

 private:
  struct Member {
    LoadAdapter& connection;
    std::uint64_t next_index = 0;  ///< Index of this connection's next request. All connections share one numbering.
    bool is_writable = true;
    bool is_retired = false;  ///< The connection closed or timed out, and its lost requests have been counted.
  };

  explicit LoadWorker(const LoadOptions& options);
  [[nodiscard]] std::int64_t plan_ns(std::uint64_t index) const;
  /// Sends the requests scheduled up to `now_ns`. Returns when the next one is due, or INT64_MAX if none can be sent.
  std::int64_t send_due(std::int64_t now_ns);
  void receive(Member& member);
  void count(const LoadReply& reply, std::int64_t now_ns);
  void retire(Member& member);
  void watch(std::size_t index, bool for_write);
  void wait(std::int64_t until_ns);
  [[nodiscard]] bool is_done() const;
  [[nodiscard]] std::uint64_t in_flight() const;

  LoadOptions options_;
  std::vector<Member> members_;
  int epoll_ = -1;
  std::int64_t start_ns_ = 0;
  double interval_ns_ = 0;  ///< Time between requests, or 0 if there is no target rate.
  std::int64_t measured_from_ns_ = INT64_MAX;
  std::int64_t last_reply_ns_ = 0;
  std::int64_t silent_since_ns_ = 0;  ///< When the current wait for a reply began. Used for the reply timeout.
  LoadResult result_;
  std::atomic<std::uint64_t> replies_{0};
};

}  // namespace lockstep
