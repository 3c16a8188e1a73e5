// SPDX-License-Identifier: Apache-2.0
// Node startup and status code specific to cluster members.
#include <fmt/format.h>

#include <cstring>
#include <nlohmann/json.hpp>

#include "base/json_text.hpp"
#include "base/log.hpp"
#include "journal/format/block.hpp"
#include "journal/snapshot/snapshot_install.hpp"
#include "runtime/cluster/log_entry.hpp"
#include "server/node_parts.hpp"

namespace lockstep {

/// Completes a pending snapshot installation, which replaces the journal.
Result<void> Node::Parts::install_snapshot() {
  if (member == nullptr) return {};
  auto installed = LOCKSTEP_TRY(apply_pending_install(reactors[0]->disk(), config.data));
  if (installed)
    log(LogLevel::info, "cluster", "{}: installed a snapshot from a peer; the journal starts after it", config.data);
  return {};
}

/// Loads the log entries after the known commit index into the batch pool.
Result<void> Node::Parts::load_uncommitted() {
  auto reader = LOCKSTEP_TRY(JournalReader::open(reactors[0]->disk(), config.data, log_begin().index + 1));
  BatchPool& pool = log_pool();
  for (;;) {
    const auto batch = LOCKSTEP_TRY(reader.next());
    if (!batch) return {};
    const std::uint64_t index = batch->header->index;
    const std::span<const std::byte> payload = batch->payload;
    if (!pool.can_open(index) || payload.size() > pool.max_batch_bytes())
      return fail(
          ErrorCode::usage,
          fmt::format("{}: uncommitted batch {} does not fit in the batch pool; raise slabs or max_bytes in [batches]",
                      config.data, index));
    if (!payload.empty()) std::memcpy(pool.payload(index), payload.data(), payload.size());
    pad_for_journal({pool.payload(index), pool.max_batch_bytes()}, payload.size());
    pool.header(index) = *batch->header;
    sequencer->follow();
    pool.written().publish(index);
  }
}

cluster::PeerHello Node::Parts::peer_hello() const {
  cluster::PeerHello hello;
  hello.application = application.digest();
  hello.schema_id = application.schema_id();
  hello.genesis = genesis_digest(genesis);
  return hello;
}

/// Creates the replicator, which replaces JournalAgent on a member. Call after replay, with the writer open.
Result<void> Node::Parts::join_cluster() {
  const bool is_bootstrapping = member->is_bootstrapping();
  if (is_bootstrapping) {
    sequencer->append_genesis(encode(genesis), 0);
    const bool sealed = sequencer->seal_control(RecordKind::membership, cluster::encode(member->initial_members()));
    if (!sealed)
      return fail(ErrorCode::usage, "the first batch does not fit in the batch pool; raise max_bytes in [batches]");
  }
  sequencer->set_stamping(false);
  if (!is_bootstrapping) LOCKSTEP_TRY(load_uncommitted());
  io::Network* peers = reactors[0]->peers();
  if (peers == nullptr) peers = &split.emplace(reactors[0]->network()).second();
  auto joined = member->join(config, {.network = *peers,
                                      .disk = reactors[0]->disk(),
                                      .writer = *writer,
                                      .pool = log_pool(),
                                      .sequencer = *sequencer,
                                      .snapshots = snapshot_control(),
                                      .hello = peer_hello(),
                                      .committed = log_begin(),
                                      .is_log_only = log_only != nullptr});
  if (joined && !log_only)
    checkpoints->set_listener([this](const Checkpoint& checkpoint) { replicator()->take_checkpoint(checkpoint); });
  return joined;
}

namespace {

constexpr std::string_view role_names[] = {"follower", "candidate", "leader"};
constexpr std::string_view member_role_names[] = {"learner", "voter", "spare"};
constexpr std::string_view catch_up_names[] = {"none", "running", "aborted", "finished"};

nlohmann::json members_of(const cluster::MembershipView& view, consensus::NodeId self) {
  nlohmann::json members = nlohmann::json::array();
  for (const auto& [known, progress, is_connected, differs_at] : view) {
    nlohmann::json entry{{"node", known.id},
                         {"address", known.address},
                         {"role", member_role_names[static_cast<std::size_t>(known.role)]}};
    if (known.id != self) entry["connected"] = is_connected;
    if (differs_at != 0) entry["diverged_at"] = differs_at;
    if (progress) {
      entry["durable_batch"] = progress->match_index;
      entry["catch_up"] = catch_up_names[static_cast<std::size_t>(progress->catch_up)];
    }
    members.push_back(std::move(entry));
  }
  return members;
}

}  // namespace

void Node::Parts::add_member_samples(std::vector<Sample>& all) const {
  const cluster::ReplicatorCounters& counters = replicator()->counters();
  consensus::Status status = replicator()->status();
  if (log_only) status.applied_index = replayed.end.index;  // Report only executed batches.
  cluster::add_member_samples({.self = config.cluster_node,
                               .status = status,
                               .stamps = member->leadership().stamping.load(std::memory_order_relaxed),
                               .is_fenced = fence.has_value(),
                               .members = replicator()->members(),
                               .leaders_total = counters.leaders_total.value()},
                              all);
}

std::string Node::Parts::cluster_status() const {
  const consensus::Status status = replicator()->status();
  nlohmann::json page{{"node", config.cluster_node},
                      {"name", config.cluster_name},
                      {"build", cluster::own_build().text()},
                      {"encrypted", !config.cluster_certificate.empty()},
                      {"peers", member->endpoint().text()},
                      {"role", role_names[static_cast<std::size_t>(status.role)]},
                      {"term", status.term},
                      {"leader", status.leader},
                      {"accepts_requests", member->leadership().stamping.load(std::memory_order_relaxed)},
                      {"last_batch", status.last_index},
                      {"durable_batch", status.durable_index},
                      {"committed_batch", status.commit_index},
                      {"applied_batch", log_only ? replayed.end.index : status.applied_index},
                      {"recovering", status.recovering},
                      {"installing", status.installing},
                      {"transferring_to", status.transferring_to},
                      {"disk_full", replicator()->lacks_space()},
                      {"members", members_of(replicator()->members(), config.cluster_node)}};
  if (const auto fetching = replicator()->fetching())
    page["fetching"] = {{"batch", fetching->index}, {"bytes", fetching->bytes}, {"total_bytes", fetching->of_bytes}};
  return json_text(page);
}

}  // namespace lockstep
