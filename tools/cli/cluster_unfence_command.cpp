// SPDX-License-Identifier: Apache-2.0
#include <fmt/format.h>

#include <nlohmann/json.hpp>

#include "journal/disk/posix_disk.hpp"
#include "server/unfence.hpp"
#include "tools/cli/commands.hpp"
#include "tools/cli/output.hpp"

namespace lockstep {

ExitCode cluster_unfence_command(const ClusterUnfenceOptions& options) {
  PosixDisk disk;
  const auto mended = cluster::mend(disk, options.data);
  if (!mended) return report(mended.error());
  if (options.json) {
    print_json_line({{"schema", "lockstep.cluster.mend/1"},
                     {"data", options.data},
                     {"differed_at_batch", mended->differed_at},
                     {"died_at_seq", mended->died_at},
                     {"from_snapshot", mended->from_snapshot},
                     {"compared", mended->is_compared},
                     {"evidence", mended->evidence}});
    return ExitCode::equal;
  }
  if (!mended->evidence.empty())
    fmt::print(
        "{}: what it came to at batch {} is now in {}{}\n", options.data, mended->differed_at, mended->evidence,
        mended->is_compared ? "; what it comes to there at its next start has to be what the majority came to" : "");
  if (mended->died_at != 0)
    fmt::print("{}: seq {}, which its program died of, will be executed again\n", options.data, mended->died_at);
  fmt::print(
      "{}: its next start executes the journal from {}; serve it with a program and on a machine that are sound\n",
      options.data,
      mended->from_snapshot == 0 ? std::string("the first batch")
                                 : fmt::format("behind the snapshot of batch {}", mended->from_snapshot));
  return ExitCode::equal;
}

}  // namespace lockstep
