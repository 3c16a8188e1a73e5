// SPDX-License-Identifier: Apache-2.0
#pragma once

/// "Evidence" is a log of what the handlers of one node wrote and sent. It is used to diagnose divergence, because a
/// replay cannot reproduce what a nondeterministic handler did. The `evidence` file, which a node saves with its other
/// divergence diagnostics, has this layout, with little-endian integers:
///
///     file     EvidenceHeader | host description, padded with newlines | records of executor 0 | of executor 1 | ...
///     record   EvidenceRecord | parts
///     part     EvidencePart | data
///
/// All sizes are multiples of 8 bytes. The records of an executor are in the order of execution.

#include <cstddef>
#include <cstdint>
#include <span>

#include "journal/format/format.hpp"
#include "lockstep/address.hpp"
#include "lockstep/detail/actor_header.hpp"
#include "lockstep/detail/effects.hpp"
#include "runtime/executor/crash_marker.hpp"

namespace lockstep {

/// Size of the region at the start of an actor's arena whose changes are left out of the evidence. The region holds
/// lockstep's own bookkeeping, such as counters and the time of the actor's last handler call.
inline constexpr std::uint64_t unrecorded_prefix_bytes = sizeof(ArenaHeader) + sizeof(ActorHeader);

struct EvidenceHeader {
  Digest checksum = {};  ///< XXH3-128 of the rest of the file.
  std::uint64_t file_magic = magic("LKSTEVID");
  std::uint32_t version = 3;
  std::uint32_t host_bytes = 0;  ///< Size of the host description, which consists of lines `NAME=VALUE`.
  std::uint64_t node = 0;
  std::uint64_t first_batch = 0;  ///< The file has every EvidenceRecord of batches first_batch to last_batch.
  std::uint64_t last_batch = 0;
};
static_assert(sizeof(EvidenceHeader) == 56 && offsetof(EvidenceHeader, node) == 32);

/// Returns the 64 bits of a hash that the evidence stores.
[[nodiscard]] constexpr std::uint64_t folded(const Digest& hash) {
  return hash.low + hash.high;
}

/// The data of a `step` part starts with this many bytes that have no meaning. The part holds a handler's undo log:
///
///     | unused | old actor struct | UndoLog::Entry, old units | ... | new actor struct | new units | ... |
inline constexpr std::size_t unused_step_bytes = 16;

struct EvidencePart {
  enum class Kind : std::uint8_t {
    step,             ///< See above. `at` is the size of the actor struct, in 16-byte units.
    write,            ///< The old bytes of a range, followed by its new bytes.
    fill,             ///< Only the new bytes of a range, because the old bytes were all zero.
    effect,           ///< Any number of effects, or only an EffectHeader if the payload did not fit.
    omitted_effects,  ///< XXH3-64 of the effects that did not fit in the record.
    omitted_writes,   ///< XXH3-64 of the new bytes that did not fit in the record.
    page_hash,        ///< Hash of a page, folded to 64 bits.
    actor_hash,       ///< Hash of the actor's whole arena, folded to 64 bits.
    page,             ///< Contents of a page when the evidence file was saved.
    corrupt_page,     ///< Marks a page that did not match its checksum. This kind carries no data.
  };
  std::uint32_t at = 0;              ///< Offset in the actor's arena, in 16-byte units.
  std::uint32_t bytes_and_kind = 0;  ///< The size of the data times 256, plus the kind.

  [[nodiscard]] Kind kind() const { return static_cast<Kind>(bytes_and_kind & 255U); }
  [[nodiscard]] std::uint64_t offset() const { return std::uint64_t{at} * 16; }
  [[nodiscard]] std::size_t size() const { return sizeof *this + (bytes_and_kind >> 8U); }
  [[nodiscard]] std::uint64_t hash() const { return *reinterpret_cast<const std::uint64_t*>(this + 1); }
  [[nodiscard]] std::span<const std::byte> data() const {
    return {reinterpret_cast<const std::byte*>(this + 1), size() - sizeof *this};
  }
};
static_assert(sizeof(EvidencePart) == 8);

struct EvidenceRecord {
  static constexpr std::uint16_t has_unrecorded_writes = 1;
  static constexpr std::uint16_t stopped_actor = 2;

  std::uint32_t bytes = 0;  ///< Includes this header.
  std::uint16_t flags = 0;
  TrapKind trap = TrapKind::none;
  /// Identifies the recorded handler call. For a record of hashes or page contents, only the batch and actor are set.
  InvocationInfo info = {};

  [[nodiscard]] bool is_invocation() const { return info.id.ordinal != 0; }
  [[nodiscard]] std::uint64_t batch() const { return info.id.batch; }
  [[nodiscard]] Address actor() const { return {info.actor_type, 0, info.key}; }
  [[nodiscard]] std::size_t size() const { return bytes; }
  [[nodiscard]] PackedItems<EvidencePart> parts() const {
    return {{reinterpret_cast<const std::byte*>(this + 1), bytes - sizeof *this}};
  }
};
static_assert(sizeof(EvidenceRecord) == 56 && offsetof(EvidenceRecord, info) == 8);

}  // namespace lockstep
