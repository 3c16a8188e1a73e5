// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Reconstructs the image of an actor as one node had it. The image starts as that of a replay. The node's earlier
/// writes replace the bytes that the replay computed. The node's saved pages, with all later writes undone, add the
/// changes that no handler made. Not thread-safe.

#include <functional>
#include <map>
#include <span>
#include <vector>

#include "replay/divergence/evidence.hpp"

namespace lockstep {

/// Returns true if two invocations made the same changes, and had the same effects and trap.
[[nodiscard]] bool have_same_result(const EvidenceRecord& one, const EvidenceRecord& other);

class NodeImage {
 public:
  /// The image of an actor in a replay.
  struct Replayed {
    Address actor;
    std::span<const std::byte> image;
    std::uint64_t capacity_bytes;
    InvocationId before;  ///< The image includes the actor's invocations with smaller IDs.
  };

  /// Applies the node's writes in the batches after `after_batch`. `evidence` must outlive this object.
  NodeImage(const Evidence& evidence, const Replayed& replayed, std::uint64_t after_batch);

  /// Returns false if load_pages() cannot undo all later writes.
  [[nodiscard]] bool can_undo_later_writes() const;
  /// Applies the saved pages for whose byte offset `is_wanted` returns true.
  void load_pages(const std::function<bool(std::uint64_t offset)>& is_wanted);
  /// Returns the newest hash that the node had computed for the page at a byte offset, or 0.
  [[nodiscard]] std::uint64_t page_hash(std::uint64_t offset) const;

  /// These functions apply the bytes that an invocation found, and the bytes that it left.
  void load_old_bytes(const EvidenceRecord& record);
  void load_new_bytes(const EvidenceRecord& record);

  [[nodiscard]] std::span<const std::byte> bytes() const { return image_; }

 private:
  void store(std::uint64_t offset, std::span<const std::byte> data);

  std::vector<std::byte> image_;
  std::uint64_t capacity_bytes_;
  std::vector<const EvidenceRecord*> later_;
  std::map<std::uint64_t, std::uint64_t> page_hashes_;
};

}  // namespace lockstep
