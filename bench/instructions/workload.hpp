// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A CountedWorkload describes a fixed journal: the application, its requests and the clients that send them. The first
/// requests fill the state, and the instructions of the later ones are counted. A change to a workload changes its
/// count, so that the count can no longer be compared with earlier commits.

#include <chrono>
#include <cstdint>

#include "lockstep/application.hpp"
#include "lockstep/load_command.hpp"

namespace lockstep::bench {

struct CountedWorkload {
  const Application& application;
  void (*request)(std::uint64_t index, LoadCommand& command);  ///< Must depend only on `index`.
  void (*query)(LoadCommand& command) =
      nullptr;  ///< If set, this query is counted after all requests, instead of them.
  std::uint64_t fill_requests;
  std::uint64_t counted_requests;
  std::chrono::nanoseconds request_interval = std::chrono::microseconds(3);  ///< Journal time per request.
  std::uint32_t sessions = 16;
  std::uint32_t in_flight = 64;  ///< Requests that a session sends before it waits for their replies.
  bool durable_sessions = true;  ///< True for the native protocol, false for the Redis protocol.
  const char* group = nullptr;   ///< If set, the link to this group delivers to itself in each batch.
};

/// Number of requests between the fill and the counted requests. They fill the simulated caches.
inline constexpr std::uint64_t warmup_requests = 4'000;
/// Number of requests after the counted ones. They keep the search for the end of the journal out of the count.
inline constexpr std::uint64_t trailing_requests = 8'000;

[[nodiscard]] CountedWorkload bank_workload();
[[nodiscard]] CountedWorkload kv_workload();
[[nodiscard]] CountedWorkload exchange_workload();
[[nodiscard]] CountedWorkload hosted_workload();
[[nodiscard]] CountedWorkload transfer_workload(bool is_transaction, bool is_refused);
[[nodiscard]] CountedWorkload remote_call_workload();
[[nodiscard]] CountedWorkload top_ten_workload();

/// The requests that one client sends to a cluster. The count is per operation, such as a transfer.
struct ServedWorkload {
  const Application& application;
  void (*request)(std::uint64_t index, LoadCommand& command);  ///< Must depend only on `index`.
  std::uint64_t setup_requests = 0;                            ///< The first requests, which create the accounts.
  std::uint64_t batch = 1;  ///< Operations in each later request. A power of two up to 1,024.
};

[[nodiscard]] ServedWorkload payment_workload();
[[nodiscard]] ServedWorkload ledger_workload();

/// Returns output number `index` of the SplitMix64 generator.
[[nodiscard]] constexpr std::uint64_t random_at(std::uint64_t index) {
  std::uint64_t bits = (index + 1) * 0x9E3779B97F4A7C15U;
  bits = (bits ^ bits >> 30U) * 0xBF58476D1CE4E5B9U;
  bits = (bits ^ bits >> 27U) * 0x94D049BB133111EBU;
  return bits ^ bits >> 31U;
}

}  // namespace lockstep::bench
