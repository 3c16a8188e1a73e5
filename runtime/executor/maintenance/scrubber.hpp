// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Detects corruption of one executor's actor memory: any change that bypassed write tracking (the write barrier), such
/// as a flipped bit. It compares each page with its checksum, at up to 25 MiB/s, and pauses for a second after each
/// full scan.
///
/// A corrupt page is logged and counted, and raises the CorruptionAlarm. The hashes stay as they are, so that they
/// still match the state that a replay rebuilds, unless that alarm is exposed. The scrubber never changes the state, or
/// the hash of an intact page.
///
/// After a live upgrade, the steps before the first scan run a PageCollapser.
///
/// Executor thread only, between handlers, except for corrupt_pages().

#include <cstdint>
#include <optional>
#include <vector>

#include "base/metrics.hpp"
#include "runtime/executor/actor_host.hpp"
#include "runtime/executor/maintenance/corruption_alarm.hpp"
#include "runtime/executor/maintenance/page_collapser.hpp"
#include "runtime/executor/sessions/session_table.hpp"

namespace lockstep {

class Scrubber {
 public:
  Scrubber(const Application& application, ActorHost& host, SessionTable& sessions)
      : application_(application), host_(host), sessions_(sessions) {}

  /// Starts the periodic scan for corrupt pages, which is off by default. `alarm` must outlive the executor.
  void start(CorruptionAlarm& alarm);
  /// Returns the monotonic time at which step() is due, or INT64_MAX.
  [[nodiscard]] std::int64_t deadline_ns() const { return next_step_ns_; }
  /// Checks the next few pages of actor memory against their checksums, and publishes the use of the reply store.
  /// Also releases the memory of freed hosted objects.
  void step(std::int64_t now_ns);
  /// Rehashes the last corrupt page found, if the alarm is exposed. The state hash then differs from that of the
  /// other members, so the cluster detects the corruption. Call before hashing a checkpoint.
  void before_checkpoint();
  /// Checks all pages at once, and reports them as step() does. Does nothing before start().
  void scan_all();
  /// Checks all actors of a type at once.
  [[nodiscard]] bool has_corrupt_actor(std::uint32_t type);
  /// Makes the hashes of all actors of a type cover their present contents.
  void rehash(std::uint32_t type);

  /// Returns the highest number of corrupt pages that one full scan has found, plus the number of corrupt
  /// stored replies, which are checked when they are used or saved. Thread-safe.
  [[nodiscard]] std::uint64_t corrupt_pages() const { return corrupt_pages_.value() + sessions_.corrupt_replies(); }

 private:
  struct Place {
    std::size_t shard = 0;  ///< Index into ActorStore::owned().
    std::uint32_t arena = 0;
    std::uint64_t page = 0;
  };

  [[nodiscard]] Shard& shard_at(const Place& place) const {
    return host_.actors().shard(host_.actors().owned()[place.shard]);
  }
  [[nodiscard]] bool exists(const Place& place) const;
  [[nodiscard]] bool find_next_page();
  void check_next_page();
  void report();
  [[nodiscard]] std::vector<Place> find_corrupt_pages(std::uint32_t type);
  void rehash_page(const Place& place);

  const Application& application_;
  ActorHost& host_;
  SessionTable& sessions_;
  CorruptionAlarm* alarm_ = nullptr;
  std::int64_t next_step_ns_ = INT64_MAX;
  std::optional<PageCollapser> collapser_;
  Place next_;
  std::optional<Place> finding_;
  std::uint64_t found_in_pass_ = 0;
  Counter corrupt_pages_;
};

}  // namespace lockstep
