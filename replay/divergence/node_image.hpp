// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Reconstructs an actor's memory image as it was on one node, just before a given invocation. The starting point is
/// the image from a replay. The writes that the node recorded before the invocation are applied to it. load_pages() can
/// then add changes that no handler made, such as memory corruption. Not thread-safe.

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
  /// The starting point of the reconstruction: an actor's memory as a local replay computed it.
  struct Replayed {
    Address actor;
    std::span<const std::byte> image;
    std::uint64_t capacity_bytes;
    InvocationId before;  ///< The image includes the actor's invocations with smaller IDs.
  };

  /// Builds the actor's memory as one node had it. Copies `replayed.image`, and overwrites the copy with what the
  /// actor's handlers wrote on that node after batch `after_batch` and before invocation `replayed.before`. `evidence`
  /// is the node's log of those writes, and must outlive this object.
  NodeImage(const Evidence& evidence, const Replayed& replayed, std::uint64_t after_batch);

  /// Returns true if the node recorded every write that the actor made after the point that this image shows.
  /// load_pages() needs those writes to roll the node's saved pages back to that point.
  [[nodiscard]] bool can_undo_later_writes() const;
  /// Loads the memory pages that the node saved, to reveal changes that no handler made. The pages were saved later
  /// than this image, so the writes of the handlers in between are then undone. `is_wanted` selects pages by offset.
  void load_pages(const std::function<bool(std::uint64_t offset)>& is_wanted);
  /// Returns the newest hash that the node had computed for the page at a byte offset, or 0.
  [[nodiscard]] std::uint64_t page_hash(std::uint64_t offset) const;

  /// Undo or redo one invocation in this image. load_old_bytes() restores the bytes that the invocation overwrote, and
  /// load_new_bytes() stores the bytes that it wrote.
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
