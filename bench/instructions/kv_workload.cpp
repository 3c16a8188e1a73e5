// SPDX-License-Identifier: Apache-2.0
#include <fmt/format.h>

#include <string>

#include "bench/instructions/workload.hpp"
#include "kv.hpp"

namespace lockstep::bench {
namespace {

constexpr std::uint64_t kv_keys = 1'000'000;

/// Sets each key once, and then random keys. Each 64-byte value is new, so every SET changes the state.
void set_key(std::uint64_t index, LoadCommand& command) {
  const std::uint64_t random = random_at(index);
  const std::string key = fmt::format("key:{:012}", index < kv_keys ? index : random % kv_keys);
  const std::string value = fmt::format("{0:016x}{0:016x}{0:016x}{0:016x}", random);
  command.ask<kv::Set>(ref<kv::Database>(0), key, value, 0, false, kv::Condition::Always, false, false);
}

}  // namespace

/// Describes `redis-benchmark -t set -d 64 -r 1000000 -P 16`.
CountedWorkload kv_workload() {
  return {.application = application<kv::Database>(),
          .request = set_key,
          .fill_requests = kv_keys,
          .counted_requests = 30'000,
          .sessions = 50,
          .in_flight = 16,
          .durable_sessions = false};
}

}  // namespace lockstep::bench
