// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The validated contents of an evidence file, which records what the recent handlers of one node wrote and sent. See
/// runtime/executor/diagnostics/evidence_recorder.hpp for the format. Immutable and thread-safe.

#include <array>
#include <functional>
#include <map>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/error.hpp"
#include "runtime/executor/diagnostics/evidence_recorder.hpp"

namespace lockstep {

class Evidence {
 public:
  /// Builds the file from the ring buffers in which a node's executors recorded their handlers. `description` is the
  /// result of describe_host().
  Evidence(std::uint64_t node, std::string description, std::span<const RecordedEvidence> rings);
  /// Parses a saved recording, which may be untrusted. Fails with `corrupt`, or `incompatible` for another version.
  [[nodiscard]] static Result<Evidence> decode(std::vector<std::byte> file);

  [[nodiscard]] std::span<const std::byte> bytes() const { return file_; }
  [[nodiscard]] const EvidenceHeader& header() const { return *reinterpret_cast<const EvidenceHeader*>(file_.data()); }
  [[nodiscard]] std::string_view host() const {
    return {reinterpret_cast<const char*>(&header() + 1), header().host_bytes};
  }
  [[nodiscard]] PackedItems<EvidenceRecord> records() const {
    return {bytes().subspan(sizeof(EvidenceHeader) + host().size())};
  }
  /// Adds the string key of an actor, if a record has it.
  [[nodiscard]] Address address_of(const ShortAddress& actor) const;

 private:
  explicit Evidence(std::vector<std::byte> file) : file_(std::move(file)) {}
  void index_keys();

  std::vector<std::byte> file_;
  std::map<ShortAddress, StringKey> string_keys_;
};

using WriteVisitor = std::function<void(std::uint64_t offset, const std::byte* old, std::span<const std::byte> now)>;
/// Visits each range of its arena that an invocation may have written. `old` is null if the range held zeros. Returns
/// false if the record is malformed, which a record of an Evidence is not.
bool for_each_write(const EvidenceRecord& record, const WriteVisitor& visit);

using ImageUnit = std::array<std::byte, 16>;

/// Calls visit(offset, old, now) for each 16 bytes that an invocation wrote.
template <class Visit>
void for_each_written_unit(const EvidenceRecord& record, Visit visit) {
  for_each_write(record, [&](std::uint64_t offset, const std::byte* old, std::span<const std::byte> now) {
    for (std::size_t at = 0; at < now.size(); at += sizeof(ImageUnit))
      visit(offset + at, old == nullptr ? ImageUnit{} : *reinterpret_cast<const ImageUnit*>(old + at),
            *reinterpret_cast<const ImageUnit*>(&now[at]));
  });
}

/// Returns the effects of an invocation. Each is an EffectHeader, followed by its payload if that was recorded.
[[nodiscard]] std::vector<std::span<const std::byte>> recorded_effects(const EvidenceRecord& record);
[[nodiscard]] inline const EffectHeader& head_of(std::span<const std::byte> effect) {
  return *reinterpret_cast<const EffectHeader*>(effect.data());
}
/// Returns the first part of this kind, or null.
[[nodiscard]] const EvidencePart* find_part(const EvidenceRecord& record, EvidencePart::Kind kind);

/// The batches after `after`, up to and including `last`.
struct BatchRange {
  std::uint64_t after = 0;
  std::uint64_t last = 0;

  [[nodiscard]] bool contains(std::uint64_t batch) const { return batch > after && batch <= last; }
  [[nodiscard]] bool is_covered_by(const Evidence& evidence) const {
    return evidence.header().first_batch <= after + 1 && evidence.header().last_batch >= last;
  }
};

/// Returns lines `NAME=VALUE` for the build, C library, CPU count and environment of this process. The value of an
/// environment variable is replaced by a 16-bit hash, because it may be a secret.
[[nodiscard]] std::string describe_host();
/// Returns the names whose values differ between two results of describe_host().
[[nodiscard]] std::vector<std::string> host_differences(std::string_view one, std::string_view other);

}  // namespace lockstep
