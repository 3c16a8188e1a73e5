// SPDX-License-Identifier: Apache-2.0
#include "replay/debugger/hosted_tracker.hpp"

#include <algorithm>

#include "replay/core/actor_names.hpp"
#include "runtime/executor/host_handle.hpp"

namespace lockstep {
namespace {

/// Returns the last `count` changes, oldest first. Reads only the chunks that hold them.
std::vector<const detail::StoredChange*> newest_changes(const detail::ChangeLog& log, std::uint64_t count) {
  std::vector<const detail::StoredChange*> changes;
  const auto full = log.full_chunks.view();
  for (std::size_t age = 0; age <= full.size() && changes.size() < count; ++age) {
    const auto units = (age == 0 ? log.last_chunk : full[full.size() - age]).view();
    std::vector<const detail::StoredChange*> chunk;
    for (std::size_t at = 0; at < units.size(); at += chunk.back()->units())
      chunk.push_back(reinterpret_cast<const detail::StoredChange*>(&units[at]));
    const auto taken = static_cast<std::ptrdiff_t>(std::min(chunk.size(), count - changes.size()));
    changes.insert(changes.begin(), chunk.end() - taken, chunk.end());
  }
  return changes;
}

DecodedMessage decode_applied(const DataDirectory& directory, const detail::ChangeType& type,
                              std::span<const std::byte> bytes) {
  if (type.table == nullptr) return decode_message(directory, type.message_type, bytes);
  const StateDescriptor descriptor(type.table().types());
  return {std::string(type.name()), StateView(descriptor, bytes, 0).json()};
}

std::optional<FieldValue> unknown_value(const std::string& reason) {
  return FieldValue{.text = "(" + reason + ")", .json = "null", .is_unknown = true};
}

}  // namespace

bool path_contains(std::string_view outer, std::string_view inner) {
  return outer.empty() || outer == inner ||
         (inner.starts_with(outer) && std::string_view(".[").contains(inner[outer.size()]));
}

std::vector<std::string> hosted_paths(const StateDescriptor& actor, std::string_view path) {
  std::vector<std::string> paths;
  for (const HostedPart& part : actor.hosted_parts(actor.root())) paths.push_back(part.path);
  if (path.starts_with('.')) path.remove_prefix(1);
  std::erase_if(paths,
                [&](const std::string& each) { return !path_contains(each, path) && !path_contains(path, each); });
  return paths;
}

bool is_hosted_path(const StateDescriptor& actor, std::string_view path) {
  return std::ranges::any_of(hosted_paths(actor), [&](const std::string& each) { return path_contains(each, path); });
}

Result<AsideSaver::Image> save_aside(Replayer& replayer, AsideSaver& saver, AsideSaver::Image image) {
  if (image.empty()) return image;
  const Address address = address_in(image);
  const HostHandle host = replayer.execution().host(replayer.execution().owner(address));
  const bool is_loaded = host.shard_of(address).memory.find(address) != ShardMemory::none;
  const Actor* const actor = is_loaded ? host.find(address) : nullptr;
  return actor != nullptr ? saver.save(*actor) : saver.save(*replayer.application().actor(address.type), image);
}

void rebuild_objects(const Actor& actor) {
  if (actor.type->hosted.empty() || actor.is_new()) return;
  const CurrentArena current(*actor.arena);
  for (const detail::HostedField& field : actor.type->hosted) {
    if (field.log_in(actor.root()).version == 0) continue;  // The first construction belongs to the handler.
    // The handler meets any failure again.
    static_cast<void>(detail::run_hidden(
        [&] { static_cast<void>(detail::LiveObjects::current(*field.type, actor.root() + field.offset)); }));
  }
}

HostedTracker::HostedTracker(const DataDirectory& directory, const ActorType& type, AsideSaver& saver,
                             const std::string& path)
    : directory_(directory), descriptor_(*directory.descriptor_of(type.id)), saver_(saver) {
  const std::vector<std::string> names = hosted_paths(descriptor_);
  for (std::size_t i = 0; i < type.hosted.size(); ++i) {
    if (path_contains(path, names.at(i))) {
      objects_.push_back({&type.hosted[i], names[i], names[i]});
    } else if (path_contains(names[i], path)) {
      objects_.push_back({&type.hosted[i], names[i], path});
    }
  }
}

void HostedTracker::follow(const Actor& actor) {
  for (Object& object : objects_) {
    if (actor.is_new()) {
      object = {object.field, object.name, object.path};
    } else {
      refresh(actor, object, nullptr);
    }
  }
}

std::vector<AppliedChange> HostedTracker::applied(const Actor& actor) const {
  std::vector<AppliedChange> found;
  const CurrentArena current(*actor.arena);
  for (const Object& object : objects_) {
    const detail::ChangeLog& log = object.field->log_in(actor.root());
    for (const detail::StoredChange* const stored : newest_changes(log, log.version - object.version.value_or(0))) {
      const detail::ChangeType& type = object.field->type->changes[stored->kind()];
      found.push_back({object.name, decode_applied(directory_, type, stored->change())});
    }
  }
  return found;
}

void HostedTracker::update(const Actor& actor, std::vector<FieldChange>& changes, const char* cause) {
  const std::size_t first = changes.size();
  for (Object& object : objects_) refresh(actor, object, &changes);
  for (FieldChange& change : std::span(changes).subspan(first)) change.cause = cause;
}

void HostedTracker::remove(std::vector<FieldChange>& changes) {
  for (Object& object : objects_) {
    compare(object, {}, changes);
    object = {object.field, object.name, object.path};
  }
}

std::optional<std::vector<FieldChange>> HostedTracker::peek(const Actor& actor) const {
  std::vector<FieldChange> changes;
  for (const Object& object : objects_) {
    const detail::LiveObject* const live = live_object_of(actor, *object.field);
    if (live == nullptr || live->object == nullptr) continue;
    const auto image = saver_.save_only(actor, *object.field, live->object);
    if (!image) return std::nullopt;
    compare(object, *image, changes);
  }
  return changes;
}

std::optional<StateView> HostedTracker::value_in(const Object& object, AsideSaver::Image image) const {
  return image.empty() ? std::nullopt : StateView(descriptor_, image).find(object.path);
}

void HostedTracker::refresh(const Actor& actor, Object& object, std::vector<FieldChange>* changes) {
  const std::uint64_t version = object.field->log_in(actor.root()).version;
  if (object.version == version) return;
  object.version = version;
  const auto image = saver_.save_only(actor, *object.field);
  if (!image) {
    if (changes != nullptr) {
      const auto before = value_in(object, object.image).transform(FieldValue::of);
      changes->push_back({object.path, object.failure.empty() ? before : unknown_value("unknown"),
                          unknown_value(image.error().message)});
    }
    object.failure = image.error().message;
    object.image.clear();
    return;
  }
  if (changes != nullptr) compare(object, *image, *changes);
  object.failure.clear();
  object.image.assign(image->begin(), image->end());
}

void HostedTracker::compare(const Object& object, AsideSaver::Image image, std::vector<FieldChange>& changes) const
    try {
  const std::optional<StateView> before = value_in(object, object.image);
  const std::optional<StateView> after = value_in(object, image);
  if (!object.failure.empty()) {
    changes.push_back({object.path, unknown_value(object.failure), after.transform(FieldValue::of)});
  } else if (before && after) {
    for (const StateDifference& each : diff(*before, *after))
      changes.push_back({join_state_path(object.path, each.path), each.left.transform(FieldValue::of),
                         each.right.transform(FieldValue::of)});
  } else if (before || after) {
    changes.push_back({object.path, before.transform(FieldValue::of), after.transform(FieldValue::of)});
  }
} catch (const StateError& error) {
  changes.push_back({object.path, std::nullopt, unknown_value(error.what())});
}

}  // namespace lockstep
