// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/hosted/aside_saver.hpp"
#include "actors/src/state/hosted_saver.hpp"
#include "base/text.hpp"
#include "lockstep/state_view.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <cstring>
#include <utility>

namespace lockstep {

std::string hosted_name(const ActorType& type, const Address& actor, const detail::HostedField& field) {
  return fmt::format("{}/{}.{}", type.name, detail::PrintedKey(actor).view(), field.name);
}

std::string first_saved_difference(const ActorType& type, AsideSaver::Image before, AsideSaver::Image after,
                                   std::string_view event) {
  const auto text = [](const std::optional<StateView>& side) { return side ? side->text(8) : "absent"; };
  const StateDescriptor descriptor = type.describe();
  try {
    const auto fields = diff({descriptor, before}, {descriptor, after}, 1);
    if (fields.empty()) return {};
    const std::string left = text(fields[0].left);
    const std::string right = text(fields[0].right);
    return fmt::format("{} is {}, but {} after {}", fields[0].path, excerpt_strings(left, right),
                       excerpt_strings(right, left), event);
  } catch (const StateError& error) {
    return fmt::format("the saved form is corrupt ({})", error.what());
  }
}

detail::LiveObject* live_object_of(const Actor& actor, const detail::HostedField& field) {
  const detail::LiveObjects* const objects = actor.arena->owner().objects;
  if (objects == nullptr) return nullptr;
  return objects->find(actor.arena->index(), actor.arena->offset_of(actor.root() + field.offset));
}

const void* current_object_of(const Actor& actor, const detail::HostedField& field) {
  const std::byte* const place = actor.root() + field.offset;
  const detail::LiveObject* const live = live_object_of(actor, field);
  return live != nullptr && live->version == field.type->log_in(place).version ? live->object : nullptr;
}

AsideSaver::AsideSaver() {
  objects = &temporaries_;
  temporaries_.observe(this);
}

Result<AsideSaver::Image> AsideSaver::save(const Actor& actor) {
  if (actor.type->hosted.empty()) return actor.arena->image();
  copy(*actor.arena);
  return save_fields(*actor.type, actor.type->hosted, &actor);
}

Result<AsideSaver::Image> AsideSaver::save(const ActorType& type, Image image) {
  if (type.hosted.empty() || image.empty()) return image;
  clear(image.size());
  std::memcpy(buffer_.data(), image.data(), image.size());
  return save_fields(type, type.hosted, nullptr);
}

Result<AsideSaver::Image> AsideSaver::save_into(Image image, const Actor& actor) {
  clear(image.size());
  std::memcpy(buffer_.data(), image.data(), image.size());
  return save_fields(*actor.type, actor.type->hosted, &actor);
}

Result<AsideSaver::Image> AsideSaver::save_only(const Actor& actor, const detail::HostedField& field,
                                                const void* object) {
  if (object == nullptr && current_object_of(actor, field) == nullptr) {
    copy(*actor.arena);
  } else {
    const std::uint32_t root_bytes = actor.type->first_block_bytes();
    clear(Arena::initial_bytes(root_bytes));
    Arena::format(buffer_.data(), actor.type->arena_bytes, root_bytes);
    std::memcpy(buffer_.data() + sizeof(ArenaHeader), actor.arena->first_block_data(), root_bytes);
    std::memset(buffer_.data() + sizeof(ArenaHeader) + sizeof(ActorHeader), 0, actor.type->root_bytes);
  }
  return save_fields(*actor.type, {&field, 1}, object == nullptr ? &actor : nullptr, object);
}

/// Makes the buffer all zeros, and at least `bytes` long.
void AsideSaver::clear(std::uint64_t bytes) {
  if (buffer_.data() != nullptr) std::memset(buffer_.data(), 0, image_at(buffer_.data()).size());
  buffer_.reserve(bytes);
}

/// Includes the blocks that a running handler has allocated.
void AsideSaver::copy(const Arena& arena) {
  const std::uint64_t end = arena.header().high_water_bytes;
  clear(end);
  for (std::uint64_t offset = 0; offset < end;) {
    const Image piece = arena.piece_at(offset);
    std::memcpy(buffer_.data() + offset, piece.data(), std::min(piece.size(), end - offset));
    offset += piece.size();
  }
  std::memcpy(buffer_.data(), &arena.header(), sizeof(ArenaHeader));
}

/// Replaces fields of the image in the buffer. Saves the objects of `original`, or else the `given` one.
Result<AsideSaver::Image> AsideSaver::save_fields(const ActorType& type, std::span<const detail::HostedField> fields,
                                                  const Actor* original, const void* given) {
  reinterpret_cast<ArenaHeader*>(buffer_.data())->capacity_pages = Arena::max_capacity_bytes / page_bytes;
  arena_.attach(*this, grow(0, 0));
  const Actor aside{&type, &arena_};
  const CurrentArena current(arena_);
  for (const detail::HostedField& field : fields) {
    static_cast<void>(arena_.begin_step(type.first_block_bytes()));
    const void* const object = original == nullptr ? given : current_object_of(*original, field);
    std::string failure = save_field(*field.type, aside.root() + field.offset, object);
    temporaries_.evict(0);
    if (!failure.empty()) failure.insert(0, "its save() or its constructor ");
    if (!rebuild_failure_.empty()) failure = std::exchange(rebuild_failure_, {});
    if (!failure.empty()) {
      arena_.undo();
      if (original != nullptr && current_object_of(*original, field) != nullptr)
        live_object_of(*original, field)->interrupt();
      failure_reason_ = failure;
      return fail(ErrorCode::incompatible, fmt::format("cannot show the hosted object {}: {}",
                                                       hosted_name(type, aside.address(), field), failure));
    }
    arena_.commit();
  }
  return arena_.image();
}

/// Saves `object`, or else a rebuilt one, into a field of the buffer. Returns how that has failed, or "".
std::string AsideSaver::save_field(const detail::HostedType& type, std::byte* field, const void* object) {
  detail::HostedSaver saver(type, type.log_in(field).saved_bytes);
  return detail::run_hidden([&] {
    if (object == nullptr) object = detail::LiveObjects::current(type, field).object;
    std::memset(field, 0, type.log_offset + sizeof(detail::ChangeLog));  // Empties the containers.
    saver.save(object, field);
    arena_.finish_handler();
  });
}

ArenaMemory AsideSaver::grow(std::uint32_t, std::uint64_t bytes) {
  buffer_.reserve(bytes);
  unused_pages_.reserve(page_count(buffer_.bytes().size()));
  return {buffer_.bytes(), &unused_sum_, unused_pages_.data()};
}

void AsideSaver::after_rebuild(const detail::Rebuild& rebuild) {
  if (!rebuild.difference) return;
  rebuild_failure_ = fmt::format("in a rebuild, {}; run `verify --matrix`", rebuild.difference->text());
}

}  // namespace lockstep
