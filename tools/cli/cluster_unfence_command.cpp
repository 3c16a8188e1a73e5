// SPDX-License-Identifier: Apache-2.0
#include <fmt/format.h>

#include <memory>
#include <nlohmann/json.hpp>

#include "journal/disk/posix_disk.hpp"
#include "server/unfence.hpp"
#include "tools/cli/cluster_command.hpp"
#include "tools/cli/output.hpp"

namespace lockstep {
namespace {

struct ClusterUnfenceOptions {
  std::string data;
  bool json = false;
};

/// Lets a stopped member apply the log again after a state mismatch or repeated crashes. See server/unfence.hpp.
ExitCode cluster_unfence_command(const ClusterUnfenceOptions& options) {
  PosixDisk disk;
  const auto unfenced = cluster::unfence(disk, options.data);
  if (!unfenced) return report(unfenced.error());
  if (options.json) {
    print_json_line({{"schema", "lockstep.cluster.unfence/1"},
                     {"data", options.data},
                     {"diverged_at_batch", unfenced->diverged_at},
                     {"crashed_invocation", unfenced->crashed_at},
                     {"from_snapshot", unfenced->from_snapshot},
                     {"compared", unfenced->is_compared},
                     {"evidence", unfenced->evidence}});
    return ExitCode::success;
  }
  if (!unfenced->evidence.empty())
    fmt::print("{}: moved the state that diverged at batch {} to {}{}\n", options.data, unfenced->diverged_at,
               unfenced->evidence,
               unfenced->is_compared ? "; the next start must match the majority's hash at that batch" : "");
  if (!unfenced->crashed_at.empty())
    fmt::print("{}: invocation {}, which crashed the program, will be executed again\n", options.data,
               unfenced->crashed_at);
  fmt::print("{}: the next start replays the journal from {}; fix the program or hardware first\n", options.data,
             unfenced->from_snapshot == 0 ? std::string("the first batch")
                                          : fmt::format("the snapshot of batch {}", unfenced->from_snapshot));
  return ExitCode::success;
}

}  // namespace

void add_cluster_unfence(cli::Command parent) {
  auto options = std::make_shared<ClusterUnfenceOptions>();
  cli::Command command = parent.add("unfence", "Let a member execute again after divergence or repeated crashes",
                                    [options] { return cluster_unfence_command(*options); });
  command.text("--data", &options->data, "Data directory of the stopped member").required();
  command.json_flag(&options->json);
}

}  // namespace lockstep
