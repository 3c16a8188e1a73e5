// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Compares the journal's group commit throughput and single-record latency with a bare io_uring loop. Both write and
/// sync blocks of the same size to a zero-filled file with O_DIRECT. The journal also builds headers and digests. Its
/// contents are verified after each run. Single-threaded.

#include <cstdint>
#include <memory>
#include <string>

#include "base/histogram.hpp"

namespace lockstep::bench {

/// Benchmark data: prebuilt batches of one journal block each. Every measurement writes them to a new journal or file.
class DurableLoad {
 public:
  /// `block_bytes` must be a multiple of 4096. A 4096-byte block gets one record; larger blocks are filled completely.
  DurableLoad(std::uint32_t block_bytes, std::uint32_t blocks);
  ~DurableLoad();
  DurableLoad(const DurableLoad&) = delete;
  DurableLoad& operator=(const DurableLoad&) = delete;

  /// Returns the time to make all blocks durable, with eight blocks and one sync in flight.
  [[nodiscard]] double journal_seconds(const std::string& directory) const;
  [[nodiscard]] double raw_seconds(const std::string& directory) const;

  /// Returns the latency from append to durability, writing one block at a time.
  [[nodiscard]] Histogram journal_latency_ns(const std::string& directory) const;
  [[nodiscard]] Histogram raw_latency_ns(const std::string& directory) const;
  /// Like raw_latency_ns(), but uses RWF_DSYNC instead of a separate sync.
  [[nodiscard]] Histogram dsync_latency_ns(const std::string& directory) const;

  [[nodiscard]] double bytes() const;

 private:
  struct Blocks;
  std::unique_ptr<Blocks> blocks_;
};

}  // namespace lockstep::bench
