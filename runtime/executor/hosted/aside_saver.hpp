// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The state of a Hosted holds an old saved form. To show the current object, a tool saves it *aside*: into a copy of
/// the actor's image, in which the change log is empty. The actor, its hash and its live objects do not change, and no
/// observer is called. A copy is only for a StateView, because it has leaked blocks.

#include <span>
#include <string>

#include "base/error.hpp"
#include "runtime/executor/shard.hpp"
#include "runtime/memory/growing_buffer.hpp"

namespace lockstep {

/// Each function returns an image that is valid until the next call, or the original image if the actor has no Hosted.
/// It fails if the hosted code traps, or if a rebuild differs from the original run. A live object whose save() has
/// trapped is interrupted. Not thread-safe.
class AsideSaver final : private ArenaOwner, private detail::RebuildObserver {
 public:
  using Image = std::span<const std::byte>;

  AsideSaver();
  AsideSaver(const AsideSaver&) = delete;
  AsideSaver& operator=(const AsideSaver&) = delete;

  /// Uses the actor's live objects. Rebuilds a temporary object for each that is missing or out of date.
  [[nodiscard]] Result<Image> save(const Actor& actor);
  /// Rebuilds temporary objects from a valid image, which the running release has written.
  [[nodiscard]] Result<Image> save(const ActorType& type, Image image);
  /// Saves the live objects of `actor` into a copy of another image of the same state.
  [[nodiscard]] Result<Image> save_into(Image image, const Actor& actor);
  /// A faster save(), in whose result only `field` may be read. If the live object is current, all other fields are
  /// zeros. Saves `object` in its place, unless that is null.
  [[nodiscard]] Result<Image> save_only(const Actor& actor, const detail::HostedField& field,
                                        const void* object = nullptr);

  /// Returns the message of the latest error without its first part, "cannot show the hosted object NAME".
  [[nodiscard]] const std::string& failure_reason() const { return failure_reason_; }

 private:
  void clear(std::uint64_t bytes);
  void copy(const Arena& arena);
  [[nodiscard]] Result<Image> save_fields(const ActorType& type, std::span<const detail::HostedField> fields,
                                          const Actor* original, const void* given = nullptr);
  [[nodiscard]] std::string save_field(const detail::HostedType& type, std::byte* field, const void* object);
  ArenaMemory grow(std::uint32_t index, std::uint64_t bytes) override;
  void before_rebuild(const detail::Rebuild&) override {}
  void after_rebuild(const detail::Rebuild& rebuild) override;

  GrowingBuffer buffer_;
  HashSum unused_sum_ = 0;
  GrowingArray<PageHash> unused_pages_;
  Arena arena_{Arena::unlimited_undo_bytes, /*is_preallocated=*/false};
  detail::LiveObjects temporaries_;
  std::string rebuild_failure_;
  std::string failure_reason_;
};

/// Returns a name such as `venue.Book/1.engine`.
[[nodiscard]] std::string hosted_name(const ActorType& type, const Address& actor, const detail::HostedField& field);
/// Compares two saves of an actor. Returns a text such as "engine.last is 2, but 0 after EVENT", or "" for equal
/// values.
[[nodiscard]] std::string first_saved_difference(const ActorType& type, AsideSaver::Image before,
                                                 AsideSaver::Image after, std::string_view event);

/// Returns the entry of a field, or null. Its object may be out of date.
[[nodiscard]] detail::LiveObject* live_object_of(const Actor& actor, const detail::HostedField& field);
/// Returns the live object of a field, or null if it is missing or out of date.
[[nodiscard]] const void* current_object_of(const Actor& actor, const detail::HostedField& field);

}  // namespace lockstep
