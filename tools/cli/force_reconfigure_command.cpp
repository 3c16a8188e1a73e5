// SPDX-License-Identifier: Apache-2.0
#include <fmt/format.h>

#include <memory>
#include <nlohmann/json.hpp>
#include <string>

#include "base/join.hpp"
#include "base/log.hpp"
#include "journal/disk/posix_disk.hpp"
#include "runtime/cluster/membership/force_reconfigure.hpp"
#include "tools/cli/cluster_command.hpp"
#include "tools/cli/output.hpp"

namespace lockstep {
namespace {

struct ForceReconfigureOptions {
  std::string data;          ///< Directory of a stopped member.
  std::string address;       ///< New peer address; empty keeps the old one.
  bool accept_tail = false;  ///< Allow truncating a corrupt end of the journal.
  bool json = false;
};

/// Makes a member the sole member after permanent quorum loss.
ExitCode force_reconfigure_command(const ForceReconfigureOptions& options) {
  PosixDisk disk;
  std::vector<Finding> findings;
  const auto reconfigured = cluster::force_reconfigure(
      disk, {.directory = options.data, .address = options.address, .accept_tail = options.accept_tail}, &findings);
  for (const Finding& finding : findings) log(LogLevel::warning, "journal", "{}", describe(finding));
  if (!reconfigured) return report(reconfigured.error());
  if (options.json) {
    print_json_line({{"schema", "lockstep.cluster.force_reconfigure/1"},
                     {"data", options.data},
                     {"node", reconfigured->member.id},
                     {"address", reconfigured->member.address},
                     {"batch", reconfigured->batch},
                     {"removed", reconfigured->left_out}});
    return ExitCode::success;
  }
  const std::string left_out = join(reconfigured->left_out, ", ");
  fmt::print("{}: node {} at {} is the only member from batch {} on\n", options.data, reconfigured->member.id,
             reconfigured->member.address, reconfigured->batch);
  if (!left_out.empty())
    fmt::print(
        "never restart the removed members ({}) with their old data; clear their directories and add them as new "
        "members\n",
        left_out);
  return ExitCode::success;
}

}  // namespace

void add_force_reconfigure(cli::Command parent) {
  auto options = std::make_shared<ForceReconfigureOptions>();
  cli::Command command = parent.add(
      "force-reconfigure",
      "Make a stopped member the sole member after permanent quorum loss. Writes missing from its log are lost",
      [options] { return force_reconfigure_command(*options); });
  command.text("--data", &options->data, "Data directory of the stopped member").required();
  command.text("--address", &options->address,
               "New peer address (HOST:PORT), if it has changed. You must also put it in [cluster] members");
  command.flag("--accept-tail", &options->accept_tail,
               "Truncate a corrupt journal tail. This can discard acknowledged writes");
  command.json_flag(&options->json);
}

}  // namespace lockstep
