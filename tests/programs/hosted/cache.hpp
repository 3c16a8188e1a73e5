// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A hosted object whose rebuilds fail. HOSTED_FAULT selects what happens when a rebuild repeats a change:
///
///     slow_rebuild      It uses 600 ms of CPU time.
///     wrong_rebuild     It adds 1000 too much.
///     crashing_rebuild  It calls abort().
///
/// With `slow_save`, save() and the constructor each use 300 ms.

#include <lockstep/actor.hpp>

#include <array>
#include <cassert>
#include <chrono>
#include <cstdint>
#include <cstdlib>
#include <ctime>
#include <list>
#include <mutex>
#include <stdexcept>

#include "faults.hpp"
#include "hosted_generated.h"

namespace hosted {

inline thread_local bool is_original_run = false;

inline std::int64_t thread_cpu_ms() {
  timespec now{};
  clock_gettime(CLOCK_THREAD_CPUTIME_ID, &now);
  return now.tv_sec * 1000 + now.tv_nsec / 1'000'000;
}

inline void use_cpu(std::int64_t ms) {
  for (const std::int64_t end_ms = thread_cpu_ms() + ms; thread_cpu_ms() < end_ms;) continue;
}

inline std::mutex library_lock;

/// Holds heap memory in small blocks, which its saved form only counts.
struct Blocks {
  struct Saved {
    std::uint64_t kib = 0;
  };
  using Changes = lockstep::Changes<Grow>;

  explicit Blocks(const Saved& saved) : blocks(saved.kib) {
    const std::lock_guard lock(library_lock);
    if (fault == "slow_save") use_cpu(300);
  }
  void save(Saved& saved) const {
    if (fault == "slow_save") use_cpu(300);
    saved.kib = blocks.size();
  }
  void scan(Failure how) const {
    is_scanning = true;
    if (how == Failure::Lock) library_lock.lock();
    if (how == Failure::Throw) throw std::runtime_error("cannot scan");
    if (how == Failure::Abort) std::abort();
    if (how == Failure::Crash) write_through_wild_pointer();
    assert(how != Failure::Assert);
    for (volatile bool is_endless = true; is_endless;) continue;
  }
  [[nodiscard]] std::uint64_t checksum() const { return blocks.size(); }
  void apply(const Grow& grow) {
    if (is_scanning) throw std::runtime_error("a scan is open");
    blocks.resize(blocks.size() + grow.kib());
    if (is_original_run || HOSTED_RELEASE != 1) return;
    if (fault == "wrong_rebuild") blocks.resize(blocks.size() + 1000);
    if (fault == "crashing_rebuild") std::abort();
    if (fault == "slow_rebuild") use_cpu(600);
  }

  std::list<std::array<char, 1024>> blocks;
  mutable volatile bool is_scanning = false;
};

struct Cache {
  static constexpr auto name = "hosted.Cache";
  using Accepts = lockstep::Accepts<Grow, GetSize, SumSizes, Scan, Stop, Insist>;
  using Receives = lockstep::Receives<Tick>;
  using Calls = lockstep::Calls<lockstep::Call<Grow, CacheSize>>;

  lockstep::Hosted<Blocks> memory;

  void on(const Grow& grow, lockstep::Context& cx) {
    const std::uint64_t kib = memory->blocks.size() + grow.kib();
    is_original_run = true;
    memory.apply(cx, grow);
    is_original_run = false;
    if (grow.refuses()) return cx.refuse<CacheSize>(kib);
    cx.reply<CacheSize>(kib);
  }
  void on(const Insist&, lockstep::Context& cx) { cx.every<Tick>(std::chrono::milliseconds(20)); }
  void on(const Tick&, lockstep::Context& cx) { cx.call<Grow>(lockstep::ref<Cache>(1), 1U, true); }
  void answered(const Grow&, const CacheSize&, lockstep::Context&) {}
  void failed(const Grow&, lockstep::TrapKind, lockstep::Context&) {}
  void on(const Stop&, lockstep::Context& cx) { cx.stop(); }
  void on(const GetSize&, lockstep::Query& q) const { q.reply<CacheSize>(memory->blocks.size()); }
  void on(const Scan& scan, lockstep::GlobalQuery& q) const {
    const auto fail = [](const Cache& cache, Failure how) { return cache.memory->scan(how), 0; };
    static_cast<void>(scan.key() == q.self().key ? fail(*this, scan.how())
                                                 : q.read(lockstep::ref<Cache>(scan.key()), fail, scan.how()));
  }
  void on(const SumSizes& sum, lockstep::GlobalQuery& q) const {
    const auto size_of = [](const Cache& cache) { return cache.memory->blocks.size(); };
    q.reply<CacheSize>(size_of(*this) + q.read(lockstep::ref<Cache>(sum.other()), size_of).value_or(0));
  }
};

}  // namespace hosted
