// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A witness proves that a journal still has the batches that it acknowledged before it had synced them. It is a small
/// file in memory (tmpfs), so it survives a crash of the process and a failure of the journal's volume, but no reboot.
///
/// Each start creates a witness with a random ID, which the hard state keeps until a clean shutdown. The next start
/// trusts the journal only if that witness exists, and the journal reaches its index. Not thread-safe.

#include <fmt/format.h>

#include <cstdint>
#include <memory>
#include <string>

#include "journal/disk/disk.hpp"
#include "lockstep/detail/digest.hpp"
#include "lockstep/detail/siphash.hpp"

namespace lockstep {

struct WitnessRecord {
  static constexpr std::uint64_t version = 1;

  std::uint64_t seal = 0;   ///< A hash of the version and the boot ID, whose key is the witness's ID.
  std::uint64_t index = 0;  ///< No later batch has been acknowledged.
};
static_assert(sizeof(WitnessRecord) == 16 && offsetof(WitnessRecord, index) == 8);

class Witness {
 public:
  /// The index of a witness that proves nothing. No journal reaches it.
  static constexpr std::uint64_t unproven = UINT64_MAX;

  /// Other users can list this name, so it does not reveal the ID.
  [[nodiscard]] static std::string path_of(std::uint64_t id) {
    return fmt::format("/dev/shm/lockstep-witness-{:016x}", siphash13({id, 0}, {}));
  }

  /// Opens a witness. If it is missing or belongs to another boot, its index is `unproven`.
  [[nodiscard]] static Result<Witness> open(Disk& disk, std::uint64_t id, std::uint64_t boot_id) {
    const auto memory = LOCKSTEP_TRY(disk.map_shared(path_of(id), sizeof(WitnessRecord)));
    Witness witness;
    witness.record_ = std::reinterpret_pointer_cast<volatile WitnessRecord>(memory);
    const std::uint64_t seal = siphash13({id, WitnessRecord::version}, object_bytes(boot_id));
    if (witness.record_->seal != seal || boot_id == 0) witness.set_index(unproven);
    witness.record_->seal = seal;
    return witness;
  }

  /// Deletes a witness, if it exists. An `id` of 0 names none.
  static void remove(Disk& disk, std::uint64_t id) {
    if (id != 0) static_cast<void>(disk.remove(path_of(id)));
  }

  [[nodiscard]] std::uint64_t index() const { return record_ != nullptr ? record_->index : unproven; }
  /// Call before the batch is acknowledged. Makes no system call.
  void set_index(std::uint64_t index) {
    if (record_ != nullptr) record_->index = index;
  }

 private:
  std::shared_ptr<volatile WitnessRecord> record_;  // Volatile, because the process can end at any instruction.
};

}  // namespace lockstep
