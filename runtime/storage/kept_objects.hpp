// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A snapshot holds the changes of a hosted object, and a faulty class rebuilds another object from them. A process
/// that stops therefore *keeps* its live objects: it saves them aside, into the file `objects-BATCH`. A start that
/// passes this batch compares each rebuilt object with the kept one, and continues from the kept one if they differ.
///
///      0       8         16      24      32     48         56
///     +-------+---------+-------+-------+------+----------+------------------------------------+
///     | magic | version | batch | count | root | checksum | KeptObject, and then its image ... |
///     +-------+---------+-------+-------+------+----------+------------------------------------+
///
/// All functions block, and no executor may be running.

#include <cstddef>
#include <cstdint>
#include <functional>
#include <string>
#include <vector>

#include "base/error.hpp"
#include "journal/disk/disk.hpp"
#include "journal/format/format.hpp"
#include "runtime/core/checkpoint.hpp"

namespace lockstep {

class Execution;

struct KeptObjectsHeader {
  std::uint64_t magic = lockstep::magic("LKSTOBJS");
  std::uint64_t version = 1;
  std::uint64_t batch = 0;
  std::uint64_t count = 0;
  Digest root = {};            ///< The hash of the state to which the objects belong.
  std::uint64_t checksum = 0;  ///< XXH3-64 of the preceding bytes.
};
static_assert(sizeof(KeptObjectsHeader) == 56 && offsetof(KeptObjectsHeader, root) == 32);

/// Precedes a result of AsideSaver::save_only(), which also has the actor's address.
struct KeptObject {
  std::uint64_t field = 0;           ///< The index in ActorType::hosted.
  std::uint64_t version = 0;         ///< See ChangeLog.
  std::uint64_t exact_checksum = 0;  ///< See HostedType.
  std::uint64_t image_bytes = 0;
  std::uint64_t image_checksum = 0;  ///< XXH3-64.
  std::uint64_t checksum = 0;        ///< XXH3-64 of the preceding bytes.
};
static_assert(sizeof(KeptObject) == 48 && offsetof(KeptObject, checksum) == 40);

[[nodiscard]] std::string kept_objects_name(std::uint64_t batch);
/// Returns the batches that have a file in `directory`, in ascending order.
[[nodiscard]] Result<std::vector<std::uint64_t>> list_kept_objects(Disk& disk, const std::string& directory);
/// Removes the files of the batches from `first` up to, but not including, `end`.
[[nodiscard]] Result<void> remove_kept_objects(Disk& disk, const std::string& directory, std::uint64_t first,
                                               std::uint64_t end);

/// Durably keeps the live objects that ever had a change. Writes no file if there are none. `state` describes
/// `execution`. If an object cannot be saved, keeps the others and then fails.
[[nodiscard]] Result<void> keep_objects(Disk& disk, const std::string& directory, Execution& execution,
                                        const Checkpoint& state);

using KeptObjectVisitor =
    std::function<Result<void>(const KeptObjectsHeader&, const KeptObject&, std::vector<std::byte> image)>;
/// Reads one object at a time. Fails with ErrorCode::corrupt at the first damaged one.
[[nodiscard]] Result<void> read_kept_objects(Disk& disk, const std::string& path, const KeptObjectVisitor& visit);

/// Gives `execution` the objects that were kept for `state`, if any. Describes the first whose rebuild has differed, or
/// returns "". If even the kept save gives another object, sets Execution::rebuild_difference(). Logs a damaged file,
/// whose objects are then as unchecked as after a kill.
[[nodiscard]] std::string restore_objects(Disk& disk, const std::string& directory, Execution& execution,
                                          const Checkpoint& state);

}  // namespace lockstep
