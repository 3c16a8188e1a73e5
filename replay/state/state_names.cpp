// SPDX-License-Identifier: Apache-2.0
#include "replay/state/state_names.hpp"

#include <fmt/format.h>

#include "lockstep/state_view.hpp"
#include "replay/history/data_directory.hpp"

namespace lockstep {

std::string actor_type_name(const Manifest& manifest, std::uint32_t actor_type) {
  for (const auto& [name, descriptor] : manifest.states())
    if (name_id(name) == actor_type) return name;
  return fmt::format("{:08x}", actor_type);
}

std::string actor_name(const Manifest& manifest, const Address& actor) {
  return fmt::format("{}/{}", actor_type_name(manifest, actor.type), actor.key);
}

const StateDescriptor& actor_descriptor(const Manifest& manifest, const Address& actor) {
  const auto found = manifest.states().find(actor_type_name(manifest, actor.type));
  if (found == manifest.states().end()) throw StateError("the manifest does not describe the actor's type");
  return found->second;
}

std::string join_state_path(const std::string& parent, const std::string& field) {
  return parent + (field.empty() || field.starts_with('[') ? "" : ".") + field;
}

Result<StateSelection> StateSelection::parse(const Manifest& manifest, const std::string& text) {
  if (text.empty()) return StateSelection{};
  if (manifest.states().contains(text)) return StateSelection{.type = name_id(text)};
  const ActorPath path = LOCKSTEP_TRY(parse_actor_path(manifest, text));
  return StateSelection{path.actor.type, path.actor.key, path.field};
}

}  // namespace lockstep
