// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Finds, lists and reads the actors of a snapshot file. Only reading an actor touches its image, which is then checked
/// against the state hash. Takes about 56 bytes for each actor, and its string key. Blocking; not thread-safe.

#include <cstdint>
#include <functional>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "journal/snapshot/snapshot_reader.hpp"
#include "lockstep/address.hpp"
#include "runtime/memory/shard_memory.hpp"

namespace lockstep {

/// What is known of an actor without reading it.
struct ActorSummary {
  Address address;
  std::uint64_t image_bytes = 0;
  Digest digest;                ///< arena_digest() of its image.
  bool may_have_timers = true;  ///< False if it has neither a timer nor a stored call.
};

class StoredActors {
 public:
  /// Fails with ErrorCode::corrupt if the table of contents does not give the snapshot's hashes, or repeats an actor.
  [[nodiscard]] static Result<StoredActors> open(SnapshotReader reader);

  [[nodiscard]] const SnapshotReader& reader() const { return reader_; }
  [[nodiscard]] SnapshotReader& reader() { return reader_; }

  /// Visits all actors in the order of the file. The visitor may call read().
  void for_each(const std::function<void(const ActorSummary&)>& visit) const;
  /// Returns an actor's image, which is valid until the next call. It is empty if the actor does not exist.
  [[nodiscard]] Result<std::span<const std::byte>> read(const Address& actor);

  // An `entry` is the position of an actor in SnapshotReader::arenas().

  [[nodiscard]] std::optional<std::size_t> find(const Address& actor) const;
  [[nodiscard]] ActorSummary summary_of(std::size_t entry) const;
  /// Reads and verifies an image. `into` must have its size, and hold zeros.
  [[nodiscard]] Result<void> read(std::size_t entry, std::span<std::byte> into);

 private:
  explicit StoredActors(SnapshotReader reader);

  [[nodiscard]] Result<void> read_keys_from_images();
  [[nodiscard]] Result<void> build_buckets();
  [[nodiscard]] const std::string& keys() const { return keys_of_images_.empty() ? reader_.keys() : keys_of_images_; }
  [[nodiscard]] Address address_of(std::size_t entry) const;
  [[nodiscard]] std::size_t home_bucket(std::uint64_t key, std::uint32_t type) const;
  [[nodiscard]] std::size_t bucket_of(const Address& actor) const;
  [[nodiscard]] std::unexpected<Error> corrupt(const Address& actor, const char* defect) const;

  SnapshotReader reader_;
  std::string keys_of_images_;  // For a file whose table has no keys.
  std::vector<std::size_t> key_offsets_;
  KeyedHash hash_;
  std::vector<std::uint32_t> buckets_;  // A hash table with linear probing. Each holds an entry plus 1, or 0.
  std::vector<std::byte> image_;
};

}  // namespace lockstep
