// SPDX-License-Identifier: Apache-2.0

#include <fmt/format.h>

#include <algorithm>
#include <memory>
#include <utility>

#include "base/json_text.hpp"
#include "replay/core/hash_compare.hpp"
#include "server/admin/admin_server.hpp"
#include "server/admin/metrics.hpp"
#include "server/admin/node_status.hpp"
#include "server/node/node.hpp"
#include "server/recovery/node_recovery.hpp"
#include "server/startup/commit_log.hpp"

namespace lockstep {
namespace {

/// A member whose journal has gaps. It fetches the missing batches from peers and must then be reopened.
/// It has one thread and an admin server, but runs no actors and serves no clients.
class RepairNode final : public Node {
 public:
  /// Creates a node that only repairs its journal from peers. The caller must already have called `member->repair()`.
  RepairNode(const NodeEnvironment& env, const HardState& identity, bool fenced,
             std::unique_ptr<cluster::ClusterServices> member)
      : env_(env),
        config_(env.config),
        identity_(identity),
        is_fenced_(fenced),
        member_(std::move(member)),
        repair_(*member_->journal_repair()),
        runner_(std::make_unique<Runner>(RunnerOptions{.name = "repair"}, env.clock, &env.reactor(),
                                         std::vector<Agent*>{&repair_})) {}
  ~RepairNode() override { (void)stop(); }
  Result<void> open_admin(const Genesis& genesis);

  std::span<const std::unique_ptr<Runner>> runners() override { return {&runner_, 1}; }
  void start() override {
    started_ = true;
    runner_->start();
  }
  Result<void> stop() override {
    if (!started_) return {};
    started_ = false;
    const auto deadline = shutdown_deadline(join_timeout_ms());
    runner_->request_stop();
    runner_->join();
    return failed() ? std::unexpected(failure()) : Result<void>{};
  }

  Symptoms health() const override {
    Symptoms symptoms(Condition::repairing, "the node is repairing its journal");
    if (failed()) symptoms.add(Condition::failed, failure().message);
    return symptoms;
  }
  bool failed() const override { return repair_.failed(); }
  const Error& failure() const override { return repair_.failure(); }
  bool wants_reopening() const override { return repair_.wants_reopening(); }
  io::Endpoint admin_endpoint() const override { return admin_ ? admin_->endpoint() : io::Endpoint{}; }
  AdminHandlers admin_handlers() const override;
  std::vector<Result<void>> reload() override;
  bool is_fenced() const override { return is_fenced_; }
  std::optional<consensus::Status> consensus_status() const override { return std::nullopt; }
  cluster::MembershipChanger* membership_changer() const override { return nullptr; }
  std::string summary() const override {
    return fmt::format("{}: the journal is corrupt; not serving clients until it is repaired from peers", config_.data);
  }

 private:
  std::vector<Sample> samples() const;
  std::string status() const;

  const NodeEnvironment& env_;
  const NodeConfig& config_;
  HardState identity_;
  HashOrigin origin_{};
  bool is_fenced_;
  bool started_ = false;
  std::unique_ptr<cluster::ClusterServices> member_;
  cluster::JournalRepair& repair_;
  std::unique_ptr<Runner> runner_;
  std::unique_ptr<AdminServer> admin_;  // Destroyed first: its handlers read the fields above.
};

Result<void> RepairNode::open_admin(const Genesis& genesis) {
  origin_ = {identity_.cluster_id, genesis.application, settings_digest(genesis)};
  if (!config_.admin.empty()) admin_ = LOCKSTEP_TRY(AdminServer::start(config_, admin_handlers()));
  return {};
}

std::vector<Result<void>> RepairNode::reload() {
  if (!admin_) return {member_->reload_certificate()};
  return {member_->reload_certificate(), admin_->load_tokens(config_), admin_->load_certificate(config_)};
}

AdminHandlers RepairNode::admin_handlers() const {
  const HashResponse no_hashes{origin_, {}};
  const nlohmann::json no_snapshot{{"schema", "lockstep.snapshot/1"},
                                   {"data", config_.data},
                                   {"failure", "cannot take a snapshot: the journal is being repaired"}};
  return {.metrics = [this] { return prometheus_text(health_samples(health())) + prometheus_text(samples()); },
          .status = [this](bool) { return status(); },
          .hash = [page = encode_hash_response(no_hashes)] { return page; },
          .snapshot = [page = json_text(no_snapshot)](bool) { return page; },
          .health = [this] { return health(); }};
}

std::vector<Sample> RepairNode::samples() const {
  const cluster::RepairProgress progress = repair_.progress();
  const std::uint64_t missing = progress.last < progress.first ? 0 : progress.last - progress.first + 1;
  return {{Sample::Kind::gauge,
           "lockstep_repairing",
           "Journal gaps being repaired from peers. The node serves no clients during repair.",
           static_cast<double>(progress.gaps),
           {}},
          {Sample::Kind::gauge,
           "lockstep_repair_missing_batches",
           "Batches still to be fetched for the current gap.",
           static_cast<double>(missing - std::min(missing, progress.fetched)),
           {}}};
}

std::string RepairNode::status() const {
  const cluster::RepairProgress progress = repair_.progress();
  NodeStatus status{.data = config_.data,
                    .replica = identity_.node_id(),
                    .incarnation = identity_.incarnation,
                    .durability = std::string(durability_name(config_.durability)),
                    .io = std::string(env_.reactor().backend()),
                    .conditions = health(),
                    .failed = failed(),
                    .cluster = {.node = config_.cluster_node,
                                .name = config_.cluster_name,
                                .peers = member_->endpoint().text(),
                                .role = "repairing",
                                .term = identity_.term}};
  status.cluster.repairing = NodeStatus::Repair{progress.gaps, progress.first, progress.last, progress.fetched,
                                                std::string(progress.activity)};
  if (status.failed) status.failure = failure().message;
  return encode_status(status);
}

}  // namespace

Result<std::unique_ptr<Node>> open_repair_node(const NodeEnvironment& env, RecoveredNode recovered) {
  const HardState identity = recovered.journal.hard_state.value();
  LOCKSTEP_TRY(recovered.member->repair(env.config, env.reactor().network(), env.disk(), std::move(recovered.journal),
                                        peer_hello(env.application, recovered.genesis)));
  auto node = std::make_unique<RepairNode>(env, identity, recovered.was_fenced, std::move(recovered.member));
  LOCKSTEP_TRY(node->open_admin(recovered.genesis));
  return node;
}

}  // namespace lockstep
