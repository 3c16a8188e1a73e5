// SPDX-License-Identifier: Apache-2.0
#include "bench/replay/ledger_data.hpp"

#include <fcntl.h>
#include <unistd.h>

#include <algorithm>
#include <filesystem>

#include "base/clock.hpp"
#include "bench/support/fatal.hpp"
#include "bench/support/journal_pump.hpp"
#include "bench/support/ledger.hpp"
#include "journal/disk/posix_disk.hpp"
#include "journal/format/directory.hpp"
#include "runtime/storage/snapshot_agent.hpp"

namespace lockstep::bench {

SnapshotWritten make_journal(const std::string& directory, std::uint64_t bytes) {
  PosixDisk disk;
  auto recovered = or_exit(recover(disk, {.directory = directory}));
  const ClusterId cluster = recovered.hard_state.value().cluster_id;
  auto log = or_exit(HashLog::open(disk, directory, cluster, 0, 0));
  LedgerNode node;
  Execution& execution = node.execution();
  auto writer = or_exit(JournalWriter::open(disk, std::move(recovered), {}, LedgerNode::application().schema()));
  JournalPump journal(*writer, execution.pool(), Durability::write);
  CheckpointAgent checkpoints(execution.collector(), log, &execution.pool().durable());
  SnapshotAgent snapshots(disk, execution,
                          {.directory = directory,
                           .cluster_id = cluster,
                           .genesis = encode(LedgerNode::genesis()),
                           .shards = LedgerNode::genesis().shards,
                           .history = {.journal_bytes = UINT64_MAX}});
  std::uint64_t snapshot_request = 0;
  std::uint64_t bytes_at_snapshot = UINT64_MAX;
  SystemClock clock;
  while (bytes_at_snapshot == UINT64_MAX || writer->counters().bytes < bytes_at_snapshot + bytes) {
    const Now now{0, clock.steady_ns()};
    const bool snapshot_pending = snapshot_request != 0 && bytes_at_snapshot == UINT64_MAX;
    for (int i = 0; i < (snapshot_pending ? 50 : 2000) && node.send(0, 0); ++i) {
    }
    node.sequencer().do_work(now);
    journal.do_work(now);
    execution.agent(0).do_work(now);
    checkpoints.do_work(now);
    snapshots.do_work(now);
    if (SnapshotControl& control = *execution.snapshots(); control.published.read() != control.stored.read()) {
      writer->maintenance().request_snapshot_mark(control.mark);
      control.stored.publish(control.mark.index);
    }
    node.take_replies([](std::uint64_t) {});
    if (snapshot_request == 0 && node.replied() > 100'000) snapshot_request = snapshots.request_snapshot();
    if (snapshot_request != 0 && snapshots.reply().done == snapshot_request && bytes_at_snapshot == UINT64_MAX)
      bytes_at_snapshot = writer->counters().bytes;
  }
  while (execution.pool().executed_by_all() < execution.pool().sealed() ||
         execution.pool().durable().read() < execution.pool().sealed()) {
    journal.do_work({0, clock.steady_ns()});
    execution.agent(0).do_work({});
    checkpoints.do_work({});
    node.take_replies([](std::uint64_t) {});
  }
  or_exit(writer->close());
  return {snapshots.metrics().bytes_total.value(),
          static_cast<double>(snapshots.metrics().last_duration_ns.value()) / 1e9};
}

std::vector<std::string> files_of(const std::string& directory) {
  std::vector<std::string> paths;
  for (const auto& entry : std::filesystem::directory_iterator(directory)) {
    const std::string name = entry.path().filename();
    if (segment_id_of(name) || snapshot_index_of(name)) paths.push_back(entry.path());
  }
  std::ranges::sort(paths);
  return paths;
}

void drop_from_cache(const std::string& directory) {
  for (const std::string& path : files_of(directory)) {
    const int file = ::open(path.c_str(), O_RDONLY | O_CLOEXEC);
    ::posix_fadvise(file, 0, 0, POSIX_FADV_DONTNEED);
    ::close(file);
  }
}

}  // namespace lockstep::bench
