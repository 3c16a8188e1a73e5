// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/version_report.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <cstdint>
#include <nlohmann/json.hpp>
#include <string>
#include <utility>

#include "base/state_digest.hpp"
#include "journal/format/format.hpp"
#include "journal/format/snapshot_format.hpp"
#include "lockstep/manifest.hpp"
#include "lockstep/version.hpp"
#include "lockstep/wire.hpp"
#include "runtime/cluster/transport/build_id.hpp"
#include "runtime/cluster/transport/peer_frames.hpp"
#include "tools/cli/output.hpp"

namespace lockstep {

static_assert(version_string == LOCKSTEP_VERSION, "lockstep/version.hpp and meson.build must have the same version");

void print_version_report(const Application* application, const Program& program, bool as_json) {
  nlohmann::json page{{"schema", "lockstep.version/1"}, {"version", version_string}};
  std::string text = fmt::format("lockstep {}\n", version_string);
  const auto add = [&](std::string name, const auto& value) {
    text += fmt::format("{:<21}{}\n", name + ":", value);
    std::ranges::replace(name, ' ', '_');
    page[std::move(name)] = value;
  };
  if (application != nullptr) add("application release", program.release);
  add("build", cluster::own_build().text());
  add("execution version", execution_version);
  add("state hash version", state_hash_version);
  add("journal format", journal_version);
  add("snapshot format", snapshot_version);
  add("native protocol", wire::protocol_version);
  add("peer protocol", cluster::peer_version);
  if (as_json) return print_json_line(page);
  fmt::print("{}", text);
}

}  // namespace lockstep
