// SPDX-License-Identifier: Apache-2.0
#include "replay/debugger/value_difference.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <cstring>
#include <map>
#include <optional>

#include "actors/src/links/link_trailer.hpp"
#include "actors/src/messages/calls.hpp"
#include "lockstep/state_view.hpp"
#include "replay/core/record_printer.hpp"

namespace lockstep {
namespace {

constexpr std::uint64_t max_compared_fields = 6;

std::optional<std::uint64_t> first_unequal_byte(const ImagePair& images) {
  const std::uint64_t end = std::min(images[0].size(), images[1].size());
  for (std::uint64_t at = unrecorded_prefix_bytes; at < end; at += page_bytes) {
    if (std::memcmp(&images[0][at], &images[1][at], std::min(page_bytes, end - at)) == 0) continue;
    while (images[0][at] == images[1][at]) ++at;
    return at;
  }
  return std::nullopt;
}

ValueDifference describe_field(const std::string& actor, const StateDifference& field, const ImagePair& images) {
  const auto text = [](const std::optional<StateView>& side) { return side ? side->text(8) : "absent"; };
  const StateView& value = field.left ? *field.left : field.right.value();
  ValueDifference found{ValueDifference::Kind::field,
                        actor + "." + field.path,
                        {text(field.left), text(field.right)},
                        value.offset(),
                        value.type().bytes};
  if (field.left && field.right && value.type().is_string()) {  // Find the first differing character.
    const auto left = value.as<std::string_view>();
    const auto right = field.right->as<std::string_view>();
    const auto [in_left, in_right] = std::ranges::mismatch(left, right);
    if (in_left == left.end() || left.size() != right.size()) return found;
    found.offset = static_cast<std::uint64_t>(reinterpret_cast<const std::byte*>(&*in_left) - images[0].data());
    found.size = 1;
  }
  return found;
}

std::string owner_of_byte(const StateDescriptor& descriptor, const ImagePair& images, std::uint64_t offset) {
  std::string owner;
  for (const auto image : images) {
    try {
      if (const auto location = StateView(descriptor, image).locate(offset)) return "the storage of " + location->path;
      owner = "timers, calls or free memory";
    } catch (const StateError& error) {
      if (owner.empty()) owner = error.what();
    }
  }
  return owner;
}

/// Returns the part of a range that is inside `bytes`.
std::span<const std::byte> clamped_range(std::span<const std::byte> bytes, std::uint64_t offset, std::uint64_t size) {
  const auto rest = bytes.subspan(std::min(offset, bytes.size()));
  return rest.first(std::min(size, rest.size()));
}

Result<std::string> unaligned_json(const DataDirectory& directory, std::uint32_t type,
                                   std::span<const std::byte> data) {
  return directory.decoder().json(type, std::vector<std::byte>(data.begin(), data.end()));
}

/// `data` has less than `length` bytes if the message was too large to record.
std::string recorded_message_text(const DataDirectory& directory, std::uint32_t type, std::span<const std::byte> data,
                                  std::uint32_t length) {
  return fmt::format("{} {}", directory.decoder().name(type),
                     unaligned_json(directory, type, data).value_or(fmt::format("({} bytes)", length)));
}

/// Adds the first differing byte to two values that have the same text, such as two encodings of one message.
void distinguish_values(ValueDifference& value, const ImagePair& bytes) {
  if (value.values[0] != value.values[1]) return;
  const auto at = static_cast<std::size_t>(std::ranges::mismatch(bytes[0], bytes[1]).in1 - bytes[0].begin());
  for (std::size_t side = 0; side < 2; ++side)
    if (at < bytes[side].size())
      value.values[side] += fmt::format(", byte {} is {:#04x}", at, std::to_integer<unsigned>(bytes[side][at]));
}

ValueDifference describe_outcomes(const RecordPair& records, bool is_invoked) {
  // The runtime can raise these traps while no line of the handler is running.
  constexpr std::array without_line{TrapKind::bad_answer, TrapKind::open_calls, TrapKind::held_events,
                                    TrapKind::message_flood, TrapKind::skipped};
  ValueDifference found{ValueDifference::Kind::outcome, "outcome", {}};
  for (std::size_t side = 0; side < 2; ++side) {
    const TrapKind trap = records[side]->trap;
    if (trap == TrapKind::none) {
      found.values[side] = is_invoked ? "returned" : "committed";
      continue;
    }
    found.values[side] = trap == TrapKind::refused ? "refused" : fmt::format("trapped ({})", trap_name(trap));
    if (std::ranges::count(without_line, trap) == 0) found.size = 1;
  }
  return found;
}

const char* name_of_effect(const EffectHeader& effect, bool is_invoked) {
  if (effect.kind == EffectKind::reply && effect.trap == TrapKind::refused) return "refusal";
  if (effect.kind == EffectKind::reply) return is_invoked ? "answer" : "reply";
  if (effect.role == MessageRole::outcome) return "answer";
  return effect.role == MessageRole::call ? "call" : "actor message";
}

ValueDifference describe_effects(const DataDirectory& directory, const HandlerEffect& left, const HandlerEffect& right,
                                 bool is_invoked) {
  const char* const recipient = is_invoked ? "the invoker" : "the client";
  const HandlerEffect& present = left.bytes.empty() ? right : left;
  ValueDifference found{
      ValueDifference::Kind::effect,
      name_of_effect(head_of(present.bytes), is_invoked),
      {recorded_effect_text(directory, left.bytes, recipient), recorded_effect_text(directory, right.bytes, recipient)},
      present.offset,
      sizeof(EffectHeader::length)};
  distinguish_values(found, {left.bytes, right.bytes});
  return found;
}

std::optional<ValueDifference> first_differing_effect(const DataDirectory& directory, const RecordPair& records,
                                                      bool is_invoked) {
  auto left = handler_effects(*records[0]);
  auto right = handler_effects(*records[1]);
  left.resize(std::max(left.size(), right.size()));
  right.resize(left.size());
  const auto [in_left, in_right] = std::ranges::mismatch(left, right);
  if (in_left != left.end()) return describe_effects(directory, *in_left, *in_right, is_invoked);
  if (hash_of_omitted(*records[0]) == hash_of_omitted(*records[1])) return std::nullopt;
  std::erase_if(left, [](const HandlerEffect& effect) { return effect.bytes.size() == head_of(effect.bytes).size(); });
  ValueDifference found{ValueDifference::Kind::effect, "further effects", {"not recorded", "not recorded"}};
  // A small effect lacks its payload only if the record is full. The hash may then cover later effects too.
  constexpr std::uint32_t small_effect_bytes = 4096;
  if (left.size() == 1 && head_of(left[0].bytes).length > small_effect_bytes)
    found = describe_effects(directory, left[0], left[0], is_invoked);
  for (std::size_t side = 0; side < 2; ++side)
    found.values[side] += fmt::format(", hash {:016x}", hash_of_omitted(*records[side]));
  return found;
}

/// Describes an `invoke` or a `read`.
std::string access_text(const DataDirectory& directory, const EvidenceRecord& record) {
  const EvidencePart* const key = find_part(record, EvidencePart::Kind::string_key);
  std::string actor = directory.name_of(
      {record.info.actor_type, 0, record.info.key, key != nullptr ? StringKey::from_stored(key->data()) : StringKey{}});
  if (record.kind == EvidenceRecord::Kind::read) return actor;
  const std::string type = directory.decoder().name(record.info.message_type);
  if (const std::uint64_t hash = hash_of_omitted(record))
    return fmt::format("{} to {}, hash {:016x}", type, actor, hash);
  return fmt::format("{} {} to {}", type, invoked_message_json(directory, record), actor);
}

struct TimerInImage {
  TimerSlot slot = {};
  std::uint64_t offset = 0;  ///< Of the slot, or 0 if the image lacks the timer.
  std::span<const std::byte> payload = {};

  bool operator==(const TimerInImage& other) const {
    return slot.id == other.slot.id && slot.deadline_ns == other.slot.deadline_ns &&
           slot.period_ns == other.slot.period_ns && slot.message_type == other.slot.message_type &&
           std::ranges::equal(payload, other.payload);
  }
  [[nodiscard]] std::string text(const DataDirectory& directory) const {
    if (offset == 0) return "absent";
    const std::string message = slot.message_type == call_slot_type
                                    ? "retry of a stuck call"
                                    : recorded_message_text(directory, slot.message_type, payload, slot.length);
    return message + ' ' + timer_text(slot.deadline_ns, slot.period_ns, "at");
  }
};

/// Returns the bytes of the Vector of 16-byte elements that `vector` starts with.
std::span<const std::byte> units_of_vector(std::span<const std::byte> image, std::span<const std::byte> vector) {
  struct Start {
    BlockRef data;
    std::uint32_t size;
  };
  if (vector.size() < sizeof(Start)) return {};
  const auto& start = *reinterpret_cast<const Start*>(vector.data());
  return clamped_range(image, start.data.offset(), std::uint64_t{start.size} * 16);
}

std::vector<const detail::StoredChange*> changes_in_image(std::span<const std::byte> image,
                                                          const detail::HostedField& field) {
  std::vector<const detail::StoredChange*> changes;
  const auto add_chunk = [&](std::span<const std::byte> vector) {
    for (auto rest = units_of_vector(image, vector); rest.size() >= 16 && changes.size() < image.size() / 16;) {
      const auto* const change = reinterpret_cast<const detail::StoredChange*>(rest.data());
      if (change->units() == 0 || change->units() > rest.size() / 16 || change->kind() >= field.type->changes.size())
        return;
      changes.push_back(change);
      rest = rest.subspan(16 * change->units());
    }
  };
  const std::uint64_t log_offset = unrecorded_prefix_bytes + field.offset + field.type->log_offset;
  const auto full_chunks = units_of_vector(image, clamped_range(image, log_offset, 16));
  for (std::size_t at = 0; at < full_chunks.size(); at += 16) add_chunk(full_chunks.subspan(at));
  add_chunk(clamped_range(image, log_offset + offsetof(detail::ChangeLog, last_chunk), 16));
  return changes;
}

bool is_same_stored_change(const detail::StoredChange* one, const detail::StoredChange* other) {
  return one->units() == other->units() && std::memcmp(one, other, 16 * one->units()) == 0;
}

std::string recorded_change_text(const DataDirectory& directory, const detail::ChangeType& type,
                                 std::span<const std::byte> change) {
  if (type.table == nullptr)
    return recorded_message_text(directory, type.message_type, change, static_cast<std::uint32_t>(change.size()));
  // A StateView reads the struct of an actor.
  std::vector<std::byte> image(unrecorded_prefix_bytes + change.size());
  std::ranges::copy(change, image.data() + unrecorded_prefix_bytes);
  reinterpret_cast<ArenaHeader*>(image.data())->high_water_bytes = image.size();
  try {
    const StateDescriptor descriptor(type.table().types());
    return fmt::format("{} {}", type.name(), StateView(descriptor, image).json());
  } catch (const StateError&) {
    return std::string(type.name());
  }
}

}  // namespace

std::string recorded_effect_text(const DataDirectory& directory, std::span<const std::byte> effect,
                                 const char* recipient) {
  if (effect.empty()) return "absent";
  const EffectHeader& head = head_of(effect);
  const auto body = clamped_range(effect, sizeof head, head.length);
  const auto key = clamped_range(body, 0, std::uint64_t{head.key_units} * 16);
  const Address actor{head.target_type, 0, head.target_key, StringKey::from_stored(key)};
  std::string target = actor.type == 0 ? recipient : directory.name_of(actor);
  const bool is_refusal = head.kind == EffectKind::reply && head.trap == TrapKind::refused;
  if (head.trap != TrapKind::none && !is_refusal)
    return fmt::format("failure ({}) to {}", trap_name(head.trap), target);
  auto data = body.subspan(key.size());
  const bool is_remote_call = actor.type == detail::link_type && head.role == MessageRole::call;
  if (const auto trailer = is_remote_call ? LinkTrailer::of(data) : std::nullopt) {
    const Address& callee = trailer->actor;
    const StringKey checked_key = StringKey::from_stored(object_bytes(callee.string_key));
    target = fmt::format("{} in group {}", directory.name_of({callee.type, 0, callee.key, checked_key}),
                         actor.string_key.view());
    data = data.first(trailer->request_bytes);
  }
  const std::uint32_t type = head.role == MessageRole::outcome ? head.answer.type : head.message_type;
  return fmt::format("{}{} to {}", is_refusal ? "refusal " : "",
                     recorded_message_text(directory, type, data, head.length), target);
}

std::string invoked_message_json(const DataDirectory& directory, const EvidenceRecord& invoke) {
  const EvidencePart* const message = find_part(invoke, EvidencePart::Kind::message);
  if (message == nullptr) return "";
  return unaligned_json(directory, invoke.info.message_type, message->data().first(message->at)).value_or("");
}

ValueDifferences compare_images(const DataDirectory& directory, const Address& actor, ImagePair images) {
  const StateDescriptor* const descriptor = directory.descriptor_of(actor.type);
  if (descriptor == nullptr) return {};
  return compare_images(*descriptor, directory.name_of(actor), images);
}

ValueDifferences compare_images(const StateDescriptor& descriptor, const std::string& name, ImagePair images) {
  const auto offset = first_unequal_byte(images);
  if (!offset) return {};
  ValueDifferences found;
  try {
    for (const StateDifference& field : diff({descriptor, images[0]}, {descriptor, images[1]}, max_compared_fields))
      found.push_back(describe_field(name, field, images));
  } catch (const StateError&) {
    found.clear();
  }
  if (!found.empty()) return found;
  const auto hex = [&](std::size_t side) {
    return fmt::format("{:#04x}", std::to_integer<unsigned>(images[side][*offset]));
  };
  return {{ValueDifference::Kind::bytes,
           fmt::format("byte {} of {} ({})", *offset, name, owner_of_byte(descriptor, images, *offset)),
           {hex(0), hex(1)},
           *offset,
           1}};
}

ValueDifferences compare_changes(const DataDirectory& directory, const ActorType& type, const Address& actor,
                                 const ImagePair& images) {
  for (const detail::HostedField& field : type.hosted) {
    const std::array logs{changes_in_image(images[0], field), changes_in_image(images[1], field)};
    const auto index =
        static_cast<std::size_t>(std::ranges::mismatch(logs[0], logs[1], is_same_stored_change).in1 - logs[0].begin());
    if (index == logs[0].size() && index == logs[1].size()) continue;
    ValueDifference value{ValueDifference::Kind::change,
                          fmt::format("change of {}.{}", directory.name_of(actor), field.name),
                          {"absent", "absent"}};
    ImagePair bytes;
    for (std::size_t side = 0; side < 2; ++side) {
      if (index == logs[side].size()) continue;
      const detail::StoredChange& stored = *logs[side][index];
      bytes[side] = stored.change();
      value.values[side] = fmt::format(
          "{} at seq {}", recorded_change_text(directory, field.type->changes[stored.kind()], bytes[side]), stored.seq);
      if (stored.checksum != 0) value.values[side] += fmt::format(", then checksum {:08x}", stored.checksum);
      value.offset = static_cast<std::uint64_t>(reinterpret_cast<const std::byte*>(&stored) - images[side].data());
      value.size = sizeof stored.units_and_kind;
    }
    distinguish_values(value, bytes);
    return {value};
  }
  return {};
}

ValueDifferences compare_outputs(const DataDirectory& directory, const EvidenceRecord& one,
                                 const EvidenceRecord& other) {
  const bool is_invoked = one.info.kind == InvocationKind::invoked || other.info.kind == InvocationKind::invoked;
  ValueDifferences found;
  if (one.trap != other.trap) found.push_back(describe_outcomes({&one, &other}, is_invoked));
  if (auto effect = first_differing_effect(directory, {&one, &other}, is_invoked)) found.push_back(std::move(*effect));
  return found;
}

ValueDifferences compare_timers(const DataDirectory& directory, const ImagePair& images,
                                const std::array<ActorHeader, 2>& headers) {
  std::map<TimerId, std::array<TimerInImage, 2>> timers;
  for (std::size_t side = 0; side < 2; ++side) {
    const std::uint64_t begin = headers[side].timer_slots.offset();
    const auto table = clamped_range(images[side], begin, headers[side].timer_capacity * sizeof(TimerSlot));
    for (std::size_t at = 0; at + sizeof(TimerSlot) <= table.size(); at += sizeof(TimerSlot)) {
      const auto& slot = *reinterpret_cast<const TimerSlot*>(&table[at]);
      if (slot.has_message())
        timers[slot.id][side] = {slot, begin + at, clamped_range(images[side], slot.payload.offset(), slot.length)};
    }
  }
  for (const auto& [id, both] : timers) {
    if (both[0] == both[1]) continue;
    ValueDifference found{ValueDifference::Kind::timer,
                          "timer",
                          {both[0].text(directory), both[1].text(directory)},
                          std::max(both[0].offset, both[1].offset) + offsetof(TimerSlot, deadline_ns),
                          sizeof(TimerSlot::deadline_ns)};
    distinguish_values(found, {both[0].payload, both[1].payload});
    return {found};
  }
  if (headers[0].timers_created == headers[1].timers_created) return {};
  return {{ValueDifference::Kind::timer,
           "number of timers ever set",
           {std::to_string(headers[0].timers_created), std::to_string(headers[1].timers_created)},
           sizeof(ArenaHeader) + offsetof(ActorHeader, timers_created),
           sizeof(ActorHeader::timers_created)}};
}

ValueDifferences compare_stops(const RecordPair& results) {
  const auto text = [&](std::size_t side) -> std::string {
    if ((results[side]->flags & EvidenceRecord::postponed_stop) != 0) return "stops after its open calls";
    return (results[side]->flags & EvidenceRecord::stopped_actor) != 0 ? "stops" : "continues";
  };
  if (text(0) == text(1)) return {};
  return {{ValueDifference::Kind::stop,
           "stop",
           {text(0), text(1)},
           sizeof(ArenaHeader) + offsetof(ActorHeader, stopped),
           sizeof(ActorHeader::stopped)}};
}

ValueDifferences compare_accesses(const DataDirectory& directory, const DifferingHandler& handler) {
  ValueDifferences found;
  const auto compare = [&](ValueDifference value, const EvidenceRecords& left, const EvidenceRecords& right) {
    const auto [in_left, in_right] = std::ranges::mismatch(left, right, have_same_messages);
    if (in_left == left.end() && in_right == right.end()) return;
    value.values = {in_left != left.end() ? access_text(directory, **in_left) : "absent",
                    in_right != right.end() ? access_text(directory, **in_right) : "absent"};
    value.offset = static_cast<std::uint64_t>(in_left - left.begin());
    found.push_back(std::move(value));
  };
  const auto& [one, other] = handler.sides;
  compare({ValueDifference::Kind::read, "read", {}}, one.reads, other.reads);
  compare({ValueDifference::Kind::invoke, "invoke", {}, 0, 1}, one.invokes, other.invokes);
  return found;
}

}  // namespace lockstep
