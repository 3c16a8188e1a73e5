// SPDX-License-Identifier: Apache-2.0
#include "server/node.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <random>
#include <thread>
#include <vector>

#include "base/log.hpp"
#include "journal/format/directory.hpp"
#include "journal/repair/skips.hpp"
#include "lockstep/detail/assert.hpp"
#include "replay/hash_response.hpp"
#include "replay/recorded_roots.hpp"
#include "server/admin/membership_endpoint.hpp"
#include "server/admin/prometheus_text.hpp"
#include "server/node_parts.hpp"

namespace lockstep {
namespace {

NodeLayout choose_layout(const NodeConfig& config) {
  const std::uint32_t cores = std::max(1U, std::thread::hardware_concurrency());
  NodeLayout layout;
  layout.executors = config.executors != 0 ? config.executors : cores - std::min(cores - 1, config.perimeters);
  layout.own_threads = config.threads == "auto" ? cores > 1 : config.threads == "dedicated";
  const std::uint32_t threads = layout.own_threads ? layout.executors + config.perimeters : 1;
  layout.spin_ns = config.spin_us >= 0 ? config.spin_us * 1000 : (threads < cores ? 20'000 : 0);
  return layout;
}

/// Minimum size of the ring from each additional perimeter to the sequencer.
constexpr std::size_t record_ring_bytes = 4U << 20;

std::uint32_t executor_of_actor(const void* execution, const Address& actor) {
  return static_cast<const Execution*>(execution)->owner(actor);
}

}  // namespace

Result<void> Node::Parts::open() {
  LOCKSTEP_TRY(validate(config));
  layout = choose_layout(config);
  if (is_member()) {
    member = LOCKSTEP_TRY(cluster::ClusterServices::make(config));
  }
  NewDirectoryGuard directories(reactors[0]->disk(), config.data);
  LOCKSTEP_TRY(install_snapshot());
  auto found = recover_journal();
  if (!found) return std::unexpected(found.error());
  auto recovered = LOCKSTEP_TRY(found->gaps.empty() ? std::move(found) : repair_without_peers(std::move(*found)));
  const bool created = recovered.created && directories.was_empty();
  auto opened = recovered.gaps.empty() ? open_recovered(recovered) : open_repair(std::move(recovered));
  // Clean up after a failed first start. The directory lock is still held, so no other process has files here.
  if (!opened && created) clear_data_directory(reactors[0]->disk(), config.data);
  if (opened) directories.keep();
  return opened;
}

Result<void> Node::Parts::open_recovered(Recovered& recovered) {
  identity = recovered.hard_state.value();
  if (member != nullptr)
    LOCKSTEP_TRY(
        member->read_log(reactors[0]->disk(), recovered, replay_start->snapshot ? &*replay_start->snapshot : nullptr));
  LOCKSTEP_TRY(run_journal(recovered.position));
  if (is_member() && (fence || halted_before)) LOCKSTEP_TRY(begin_log_only());
  sequencer = std::make_unique<Sequencer>(log_pool(), log_begin(),
                                          Sequencer::Options{.seal_depth = config.seal_depth,
                                                             .spare_slabs = is_member() ? config.batch_slabs / 4 : 0,
                                                             .schema_id = application.schema_id(),
                                                             .session_expiry_ns = genesis.session_expiry_ns,
                                                             .snapshots = snapshot_control(),
                                                             .checkpoint_interval = genesis.checkpoint_interval});
  for (const auto& [session, last_activity_ns] : execution->sessions())
    sequencer->add_session(session, last_activity_ns);
  if (halted_before && !is_member()) {
    locked_directory.emplace(std::move(recovered));
  } else
    LOCKSTEP_TRY(open_journal(std::move(recovered)));
  LOCKSTEP_TRY(open_perimeters());
  make_runners();
  return open_admin();
}

/// Opens the journal for appending.
Result<void> Node::Parts::open_journal(Recovered&& recovered) {
  JournalOptions options;
  options.segment_bytes = config.segment_bytes;
  options.max_inflight = config.journal_inflight;
  options.max_batch_bytes = config.max_batch_bytes;
  writer = LOCKSTEP_TRY(JournalWriter::open(reactors[0]->disk(), std::move(recovered), options, application.schema()));
  for (std::uint32_t i = 0; i < layout.executors; ++i) sequencer->add_due(execution->due(i));
  if (member != nullptr) return join_cluster();
  journal = std::make_unique<JournalAgent>(*writer, execution->pool(), config.durability, execution->snapshots());
  if (replayed.end.index == 0) sequencer->append_genesis(encode(genesis), clock.real_ns());
  return {};
}

Result<Recovered> Node::Parts::recover_journal() {
  std::vector<Finding> findings;
  RecoveryOptions recovery{.directory = config.data};
  if (member != nullptr) recovery = member->recovery_options(config);
  recovery.before_changes = [this](bool has_gaps) { return check_before_recovery(has_gaps); };
  auto recovered = recover(reactors[0]->disk(), recovery, &findings);
  for (const Finding& finding : findings) log(LogLevel::warning, "journal", "{}", describe(finding));
  return recovered;
}

Result<void> Node::Parts::open_perimeters() {
  for (std::uint32_t i = 0; i < config.perimeters; ++i) {
    make_perimeter(i);
    LOCKSTEP_TRY(listen(*perimeters.back(), config.listen, CodecKind::native, native));
    if (config.resp.empty()) continue;
    if (resp_application == nullptr)
      return fail(ErrorCode::usage, "this program does not support the Redis protocol; omit --resp");
    LOCKSTEP_TRY(listen(*perimeters.back(), config.resp, CodecKind::resp, resp));
  }
  return {};
}

void Node::Parts::make_perimeter(std::uint32_t index) {
  Intake::Routes routes;
  if (index == 0) {
    routes.sequencer = sequencer.get();
  } else {
    inbound.push_back(
        std::make_unique<ByteRing>(std::max<std::size_t>(record_ring_bytes, std::size_t{4} * config.max_frame_bytes)));
    sequencer->add_inbound(*inbound.back());
    routes.records = inbound.back().get();
  }
  for (std::uint32_t i = 0; !fence && i < layout.executors; ++i)
    routes.queries.push_back(&execution->queries(i, index));
  routes.executor_of = executor_of_actor;
  routes.context = execution.get();
  routes.halted = halted_before && !is_member();
  if (member != nullptr) routes.leadership = &member->leadership();
  Perimeter::Options options;
  options.max_connections = config.max_connections;
  options.frame_timeout_ns = std::int64_t{config.frame_timeout_ms} * 1'000'000;
  options.max_output_bytes = config.output_limit_bytes;
  options.max_payload_bytes = config.max_frame_bytes;
  options.codec.reply_window = genesis.reply_window;
  options.codec.session_expiry_ms =
      static_cast<std::uint32_t>(std::min<std::int64_t>(genesis.session_expiry_ns / 1'000'000, UINT32_MAX));
  // Every member's perimeter sees every reply, so routes must be unique across the cluster.
  options.incarnation = identity.incarnation * (is_member() ? 64 : 1) + config.cluster_node;
  options.index = static_cast<std::uint8_t>(index);
  options.schema_id = application.schema_id();
  if (resp_application != nullptr) options.resp = *resp_application;
  perimeters.push_back(std::make_unique<Perimeter>(client_network(index), application, std::move(routes), options));
  for (std::uint32_t i = 0; i < layout.executors; ++i) perimeters.back()->add_replies(execution->replies(i, index));
}

/// The first perimeter binds the configured address. The others share the port it obtained.
Result<void> Node::Parts::listen(Perimeter& perimeter, const std::string& wanted, CodecKind codec,
                                 io::Endpoint& bound) {
  auto at = LOCKSTEP_TRY(parse_endpoint(wanted));
  at.shared = config.perimeters > 1;
  if (bound.port != 0) at.port = bound.port;
  bound = LOCKSTEP_TRY(perimeter.listen(at, codec));
  return {};
}

Result<void> Node::Parts::open_admin() {
  if (config.admin.empty()) return {};
  const auto at = LOCKSTEP_TRY(parse_endpoint(config.admin));
  const HashOrigin origin{identity.cluster_id, genesis.application, genesis_digest(genesis)};
  auto server = AdminServer::start(
      at, {.metrics = [this] { return prometheus_text(samples()); },
           .status = [this] { return status(); },
           .hash =
               [this, origin] {
                 return print_hash_page(
                     {origin, checkpoints == nullptr ? std::vector<Checkpoint>() : checkpoints->recent()});
               },
           .snapshot = [this](bool ask) { return snapshot_page(ask); },
           .cluster =
               replicator() == nullptr
                   ? ClusterHandler()
                   : [this](const std::string& verb,
                            const std::map<std::string, std::string>&
                                parameters) { return cluster::membership_page(member->changer(), verb, parameters); }});
  if (!server) return std::unexpected(server.error());
  admin = std::move(*server);
  return {};
}

void Node::Parts::make_runners() {
  std::vector<Agent*> front{perimeters[0].get()};
  if (journal != nullptr) front.insert(front.end(), {sequencer.get(), journal.get()});
  if (replicator() != nullptr) front.insert(front.end(), {sequencer.get(), replicator()});
  if (!fence) front.push_back(checkpoints.get());
  if (!layout.own_threads)
    for (std::uint32_t i = 0; i < layout.executors; ++i) front.push_back(&execution->agent(i));
  if (!layout.own_threads && snapshots != nullptr) front.push_back(snapshots.get());
  const auto options = [this](std::string name) {
    const int cpu = config.pin ? static_cast<int>(runners.size()) : -1;
    return RunnerOptions{.name = std::move(name), .cpu = cpu, .spin_ns = layout.spin_ns};
  };
  runners.push_back(std::make_unique<Runner>(options("perimeter"), clock, reactors[0].get(), front));
  runners[0]->set_on_stop([this] { close_journal(); });
  for (std::uint32_t i = 1; i < config.perimeters; ++i)
    runners.push_back(std::make_unique<Runner>(options(fmt::format("perimeter-{}", i)), clock, reactors[i].get(),
                                               std::vector<Agent*>{perimeters[i].get()}));
  for (std::uint32_t i = 0; layout.own_threads && i < layout.executors; ++i)
    runners.push_back(std::make_unique<Runner>(options(fmt::format("executor-{}", i)), clock, nullptr,
                                               std::vector<Agent*>{&execution->agent(i)}));
  Runner::connect_peers(runners);
  if (layout.own_threads && snapshots != nullptr) make_snapshot_runner();
}

/// The snapshot thread wakes executors waiting for capacity, and the sequencer, which may need to force a checkpoint.
/// No thread wakes it, so snapshots add no system calls to the message path.
void Node::Parts::make_snapshot_runner() {
  auto runner = std::make_unique<Runner>(RunnerOptions{.name = "snapshots"}, clock, nullptr,
                                         std::vector<Agent*>{snapshots.get()});
  std::vector<Runner*> peers{runners[0].get()};
  for (std::size_t i = config.perimeters; i < runners.size(); ++i) peers.push_back(runners[i].get());
  runner->set_peers(std::move(peers));
  runners.push_back(std::move(runner));
}

/// Must run on the first perimeter's thread, which owns the disk's io_uring.
void Node::Parts::close_journal() {
  if (writer == nullptr) return;
  if (const auto closed = writer->close([this] { reactors[0]->run_once(); }); !closed) close_error = closed.error();
}

/// Records the final state hash so that a replay can verify the end of the journal. Call after all threads have stopped
/// and the journal is closed.
///
/// A member with a full disk may have executed batches that it has not stored. A halted node has no writer; recovery
/// already made its batches durable.
Result<void> Node::Parts::close_hash_log() {
  if (fence || checkpoints->log_failed()) return {};  // A fenced member's hash log is kept for diagnosis.
  BatchPool& pool = execution->pool();
  const std::uint64_t last = pool.sealed();
  if (pool.executed_by_all() == last && last != hash_log->last_index()) {
    const Checkpoint end = execution->end(pool.header(last));
    const bool is_durable = writer == nullptr || writer->durable_index() >= last;
    LOCKSTEP_TRY(hash_log->append(hash_entry(end, HashKind::closing, is_durable)));
  }
  return hash_log->sync();
}

void Node::Parts::wait_until_drained(std::int64_t deadline_ns) {
  BatchPool& pool = execution->pool();
  const auto stopped = [&] { return std::ranges::all_of(perimeters, [](const auto& p) { return p->stopped(); }); };
  const auto drained = [&] {
    if (is_member())
      return replicator() == nullptr ||
             !replicator()->is_transferring_leadership();  // Pending batches may never commit.
    const std::uint64_t sealed = pool.sealed();
    return pool.executed_by_all() == sealed && pool.written().read() == sealed;
  };
  while (clock.steady_ns() < deadline_ns && !failed() && (!stopped() || !drained()))
    std::this_thread::sleep_for(std::chrono::milliseconds(1));
}

/// Logs work left over after a shutdown timeout, usually due to a full disk. Call after all threads have stopped.
void Node::Parts::log_unfinished_work() const {
  const std::uint64_t unwritten = writer == nullptr ? 0 : log_pool().sealed() - writer->durable_index();
  std::uint64_t outstanding = 0;
  for (const auto& perimeter : perimeters) outstanding += perimeter->metrics().outstanding_total.value();
  if (outstanding == 0 && (unwritten == 0 || is_member())) return;  // A member gets missing batches from its peers.
  log(LogLevel::warning, "node",
      "shutdown_timeout_ms expired with {} requests unanswered and {} batches unwritten{}; {}", outstanding, unwritten,
      lacks_space() ? " because the disk is full" : "",
      is_member() ? "batches already replicated may still commit"
                  : "none were acknowledged; any that reached the disk will execute on the next start");
}

Result<std::unique_ptr<Node>> Node::open(const Application& application, const resp::Application* resp,
                                         const NodeConfig& config, Clock& clock, const ReactorFactory& make_reactor,
                                         const StartProgress& progress) {
  auto parts = std::make_unique<Parts>(application, resp, config, clock);
  parts->progress = progress;
  for (std::uint32_t i = 0; i < config.perimeters; ++i) {
    auto reactor = LOCKSTEP_TRY(make_reactor());
    parts->reactors.push_back(std::move(reactor));
  }
  LOCKSTEP_TRY(parts->open());
  return std::unique_ptr<Node>(new Node(std::move(parts)));
}

Node::Node(std::unique_ptr<Parts> parts) : parts_(std::move(parts)) {}

Node::~Node() {
  if (parts_->started) (void)stop();
  parts_->admin.reset();   // Its handlers read the other parts.
  parts_->writer.reset();  // In-flight writes reference the pool's slabs.
}

int Node::poll_once() {
  LOCKSTEP_ASSERT(!parts_->layout.own_threads, "manual polling requires the single-threaded layout");
  return parts_->runners[0]->poll();
}

void Node::start() {
  parts_->started = true;
  for (auto& runner : parts_->runners) runner->start();
}

Result<void> Node::stop() {
  if (!std::exchange(parts_->started, false)) return {};
  if (parts_->repair() != nullptr) return parts_->stop_repair();
  const std::int64_t deadline_ns =
      parts_->clock.steady_ns() + std::int64_t{parts_->config.shutdown_timeout_ms} * 1'000'000;
  if (parts_->replicator() != nullptr) parts_->replicator()->transfer_leadership();
  for (auto& perimeter : parts_->perimeters) perimeter->request_stop(deadline_ns - 500'000'000);
  for (auto& runner : parts_->runners) runner->notify();
  parts_->wait_until_drained(deadline_ns);
  for (auto& runner : parts_->runners) runner->request_stop();
  for (auto& runner : parts_->runners) runner->join();
  if (parts_->actor_log != nullptr) (void)parts_->actor_log->close();  // Logs its own errors.
  if (parts_->failed()) return std::unexpected(parts_->failure());
  if (parts_->close_error) return std::unexpected(*parts_->close_error);
  parts_->log_unfinished_work();
  return parts_->close_hash_log();
}

bool Node::failed() const {
  return parts_->failed();
}
bool Node::wants_reopening() const {
  return (parts_->replicator() != nullptr && parts_->replicator()->wants_reopening()) ||
         (parts_->repair() != nullptr && parts_->repair()->wants_reopening());
}
const Error& Node::failure() const {
  return parts_->failure();
}
const io::Endpoint& Node::native_endpoint() const {
  return parts_->native;
}
const io::Endpoint& Node::resp_endpoint() const {
  return parts_->resp;
}
io::Endpoint Node::admin_endpoint() const {
  return parts_->admin ? parts_->admin->endpoint() : io::Endpoint{};
}

bool Node::is_fenced() const {
  return parts_->fence.has_value();
}

std::optional<consensus::Status> Node::consensus_status() const {
  if (parts_->replicator() == nullptr) return std::nullopt;
  return parts_->replicator()->status();
}

cluster::MembershipChanger* Node::membership_changer() const {
  return parts_->replicator() == nullptr ? nullptr : &parts_->member->changer();
}

std::string Node::summary() const {
  if (parts_->repair() != nullptr)
    return fmt::format("{}: the journal is corrupt; not serving clients until it is repaired from peers",
                       parts_->config.data);
  const JournalPosition& end = parts_->replayed.end;
  return fmt::format("{}: {} batches, seq {}, chain {}; {} executors {}, durability {}, {}", parts_->config.data,
                     end.index, end.seq, end.chain.short_hex(), parts_->layout.executors,
                     parts_->layout.own_threads ? "on dedicated threads" : "on the perimeter thread",
                     durability_name(parts_->config.durability), parts_->reactors[0]->backend());
}

}  // namespace lockstep
