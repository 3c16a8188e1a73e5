// SPDX-License-Identifier: Apache-2.0
#include "replay/divergence/value_differences.hpp"

#include "replay/divergence/evidence.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <cstring>
#include <optional>

#include "lockstep/state_view.hpp"

namespace lockstep {
namespace {

using ImagePair = std::array<std::span<const std::byte>, 2>;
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
  if (field.left && field.right && value.type().kind.starts_with("string")) {  // Find the first differing character.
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

const EffectHeader& head_of(std::span<const std::byte> effect) {
  return *reinterpret_cast<const EffectHeader*>(effect.data());
}

std::string recorded_effect_text(const DataDirectory& directory, std::span<const std::byte> effect) {
  if (effect.empty()) return "absent";
  const EffectHeader& head = head_of(effect);
  const std::string target =
      head.target_type == 0 ? "the client" : directory.name_of({head.target_type, 0, head.target_key});
  const auto data = effect.subspan(sizeof head).first(std::min<std::size_t>(head.length, effect.size() - sizeof head));
  const std::vector<std::byte> aligned(data.begin(), data.end());
  const std::uint32_t type = head.role == MessageRole::outcome ? head.answer.type : head.message_type;
  return fmt::format("{} {} to {}", directory.decoder().name(type),
                     directory.decoder().json(type, aligned).value_or(fmt::format("({} bytes)", head.length)), target);
}

}  // namespace

ValueDifferences compare_images(const DataDirectory& directory, const Address& actor, ImagePair images) {
  const auto offset = first_unequal_byte(images);
  const StateDescriptor* const descriptor = directory.descriptor_of(actor.type);
  if (!offset || descriptor == nullptr) return {};
  const std::string name = directory.name_of(actor);
  ValueDifferences found;
  try {
    for (const StateDifference& field : diff({*descriptor, images[0]}, {*descriptor, images[1]}, max_compared_fields))
      found.push_back(describe_field(name, field, images));
  } catch (const StateError&) {
    found.clear();
  }
  if (!found.empty()) return found;
  const auto hex = [&](std::size_t side) {
    return fmt::format("{:#04x}", std::to_integer<unsigned>(images[side][*offset]));
  };
  return {{ValueDifference::Kind::bytes,
           fmt::format("byte {} of {} ({})", *offset, name, owner_of_byte(*descriptor, images, *offset)),
           {hex(0), hex(1)},
           *offset,
           1}};
}

ValueDifferences compare_outputs(const DataDirectory& directory, const EvidenceRecord& one,
                                 const EvidenceRecord& other) {
  const auto outcome = [](TrapKind trap) {
    return trap == TrapKind::none ? "committed" : fmt::format("trapped ({})", trap_name(trap));
  };
  if (one.trap != other.trap)
    return {{ValueDifference::Kind::outcome, "outcome", {outcome(one.trap), outcome(other.trap)}}};
  auto left = recorded_effects(one);
  auto right = recorded_effects(other);
  left.resize(std::max(left.size(), right.size()));
  right.resize(left.size());
  for (std::uint64_t i = 0, offset = 0; i < left.size(); offset += effect_bytes(head_of(left[i++]).length)) {
    if (std::ranges::equal(left[i], right[i])) continue;
    const bool is_reply = head_of(left[i].empty() ? right[i] : left[i]).kind == EffectKind::reply;
    return {{ValueDifference::Kind::effect,
             is_reply ? "reply" : "actor message",
             {recorded_effect_text(directory, left[i]), recorded_effect_text(directory, right[i])},
             offset,
             sizeof(EffectHeader::length)}};
  }
  return {};
}

}  // namespace lockstep
