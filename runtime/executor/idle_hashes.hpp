// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The file `idlehashes` holds a hash of each shard from the last time that its executor was idle. If the process is
/// killed, a new build of the program can use these hashes to check that it replays the batches after the last
/// checkpoint to the same state. The file is memory-mapped and never synced. Deleting the file loses no data.
///
/// Executors may call record() concurrently while one other thread calls save(). All other calls are for startup.

#include <cstdint>
#include <memory>
#include <mutex>
#include <optional>
#include <set>
#include <span>
#include <string>
#include <vector>

#include "base/error.hpp"
#include "journal/disk/disk.hpp"
#include "runtime/core/checkpoint.hpp"

namespace lockstep {

class IdleHashes {
 public:
  /// Memory-maps the `idlehashes` file. If it is missing or has another format version, the result holds no hashes.
  [[nodiscard]] static Result<IdleHashes> open(Disk& disk, const std::string& directory, std::uint32_t shards);

  void record(std::uint32_t shard, std::uint64_t batch, const ShardDigests& digests);
  /// Copies the recorded hashes to the file. May block on the disk.
  void save();
  /// Returns the batches after which the stored hashes were computed. Each shard's hash may be from a different batch.
  /// The set includes 0 if some shard has no stored hash.
  [[nodiscard]] std::set<std::uint64_t> batches() const;
  /// Compares `shards` with the stored hashes that were taken at `batch`. Returns the first shard that differs, if any.
  [[nodiscard]] std::optional<std::uint32_t> find_difference(std::uint64_t batch,
                                                             std::span<const ShardDigests> shards) const;

 private:
  /// The file is a 16-byte header and one Entry per shard.
  struct Entry {
    std::uint64_t batch;
    std::uint64_t hash;  ///< XXH3-64 of the shard's state hash and effects hash.
  };
  static_assert(sizeof(Entry) == 16);

  struct Unsaved {
    std::mutex mutex;  // Guards the other fields.
    std::vector<Entry> entries;
    bool has_changed = false;
  };

  IdleHashes() = default;

  std::shared_ptr<std::byte[]> memory_;
  std::span<Entry> entries_;
  std::unique_ptr<Unsaved> unsaved_;
};

}  // namespace lockstep
