// SPDX-License-Identifier: Apache-2.0
#include "replay/debugger/entry_points.hpp"

#include <fmt/format.h>

namespace lockstep {

std::vector<EntryPoint> entry_points(const Application& application) {
  std::vector<EntryPoint> found;
  for (const ActorType& type : application.actors()) {
    const auto add = [&](auto* function, std::string_view role, std::string_view message) {
      if (function != nullptr)
        found.push_back({fmt::format("{} {}{}", type.name, role, message), reinterpret_cast<std::uintptr_t>(function),
                         type.exemptions});
    };
    for (const Handler& handler : type.handlers) add(handler.handle, "on ", handler.message_name);
    for (const CallType& call : type.calls) add(call.outcome.handle, "on the outcome of ", call.request_name);
    add(type.construct, "constructor", "");
    add(type.start, "start()", "");
    add(type.upgraded.handle, upgrade_message_name, "");
    for (const detail::HostedField& field : type.hosted) {
      add(field.type->construct, "constructor of ", field.name);
      add(field.type->save, "save() of ", field.name);
      add(field.type->destroy, "destructor of ", field.name);
      add(field.type->commit, "commit() of ", field.name);
      add(field.type->undo, "undo() of ", field.name);
      for (const detail::ChangeType& change : field.type->changes)
        add(change.apply, fmt::format("apply({}) of ", change.name()), field.name);
    }
    for (std::uint32_t i = 0; i < type.table().types().size(); ++i) {
      for (const detail::MigrateHook& hook : type.table().code(i).hooks) add(hook.run, "migrate()", "");
    }
  }
  return found;
}

Result<void> require_debug_info(const Application& application, Symbolizer& symbolizer) {
  for (const EntryPoint& entry : entry_points(application)) {
    if (symbolizer.frames(entry.address).back().definition.line != 0) return {};
  }
  return fail(ErrorCode::incomplete,
              "the handlers of this program have no debug information; compile them with -g and without "
              "-gsplit-dwarf, and do not strip the executable");
}

}  // namespace lockstep
