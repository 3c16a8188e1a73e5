// SPDX-License-Identifier: Apache-2.0
#include "server/startup/cluster_services.hpp"

#include <fmt/format.h>
#include <sys/random.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <bit>
#include <charconv>
#include <utility>

#include "base/clock.hpp"
#include "base/host_resolver.hpp"
#include "base/log.hpp"
#include "cluster/consensus/raft_engine.hpp"
#include "cluster/membership/membership_history.hpp"
#include "journal/snapshot/snapshots.hpp"
#include "lockstep/detail/assert.hpp"
#include "replay/checks/libm_fingerprint.hpp"
#include "runtime/io/sockets.hpp"

namespace lockstep::cluster {

namespace {

/// Interval for resending a snapshot offer. A follower that is already fetching the snapshot ignores the repeat.
constexpr std::uint32_t install_timeout_ms = 1'000;

/// Fills `into` with random bytes. One getrandom(2) call suffices, because it always returns up to 256 bytes in full.
void fill_random(std::span<std::uint8_t> into) {
  const ssize_t drawn = ::getrandom(into.data(), into.size(), 0);
  LOCKSTEP_ASSERT(drawn == static_cast<ssize_t>(into.size()), "getrandom must fill the buffer");
}

Result<std::optional<io::TlsCredentials>> load_credentials(const NodeConfig& config) {
  if (config.cluster_certificate.empty()) return std::nullopt;
  auto loaded = LOCKSTEP_TRY(
      io::TlsCredentials::load({config.cluster_certificate, config.cluster_certificate_key, config.cluster_authority}));
  return std::optional(std::move(loaded));
}

/// Returns true if `host` is this machine's own name and resolves to 127.0.1.1, as in Debian's default /etc/hosts.
/// Peers resolve that name to another address.
bool is_loopback_alias(const std::string& host, const std::string& address) {
  char own[256] = {};
  ::gethostname(own, sizeof own - 1);
  return address == "127.0.1.1" && (host + ".").starts_with(std::string(own) + ".");
}

/// Listens on `advertised` if it is a local address. Otherwise, as behind NAT or before a DNS record exists, listens on
/// its port on all interfaces.
Result<io::Endpoint> listen_as_advertised(PeerMesh& mesh, const io::Endpoint& advertised) {
  constexpr std::chrono::seconds lookup_timeout{5};
  HostResolver resolver(advertised.host);
  resolver.refresh();
  for (const std::string& address : resolver.addresses(lookup_timeout).value_or(std::vector<std::string>())) {
    if (is_loopback_alias(advertised.host, address)) continue;
    auto bound = mesh.listen({address, advertised.port});
    if (bound || bound.error().code != ErrorCode::usage) return bound;
  }
  log(LogLevel::warning, "cluster",
      "{} is not an address of this host; listening for peers on all interfaces; set [cluster] listen to choose one",
      advertised.text());
  auto bound = mesh.listen({"::", advertised.port});
  return bound ? bound : mesh.listen({"0.0.0.0", advertised.port});
}

template <class Integer>
bool read_number(std::string_view text, Integer& into) {
  const auto [end, error] = std::from_chars(text.data(), text.data() + text.size(), into);
  return error == std::errc{} && end == text.data() + text.size();
}

Result<std::unique_ptr<consensus::Engine>> make_engine(const NodeConfig& config, const consensus::Member& self) {
  consensus::RaftOptions options;
  options.id = self.id;
  options.address = self.address;
  options.election_timeout_ms = config.election_ms;
  options.heartbeat_ms = config.heartbeat_ms();
  options.in_flight_entries = 0;  // AppendSender sends the entries.
  options.install_timeout_ms = install_timeout_ms;
  // Use a fresh seed on each start. Otherwise two members with equal timeouts would split the vote every time.
  std::array<std::uint8_t, sizeof options.seed> seed{};
  fill_random(seed);
  options.seed = std::bit_cast<std::uint32_t>(seed);
  return config.make_engine(options);
}

}  // namespace

Result<consensus::Membership> parse_members(std::string_view text) {
  consensus::Membership members;
  while (!text.empty()) {
    const std::size_t end = std::min(text.find(' '), text.size());
    const std::string_view one = text.substr(0, end);
    text.remove_prefix(std::min(end + 1, text.size()));
    if (one.empty()) continue;
    const std::size_t equals = one.find('=');
    consensus::Member member;
    if (equals == std::string_view::npos || !read_number(one.substr(0, equals), member.id))
      return fail(ErrorCode::usage, fmt::format("[cluster] members: '{}' is not ID=ADDRESS:PORT", one));
    if (one.contains(','))
      return fail(ErrorCode::usage, "[cluster] members: separate the members with spaces, not with commas");
    member.address = one.substr(equals + 1);
    LOCKSTEP_TRY(parse_member_address(member.address));
    members.push_back(std::move(member));
  }
  if (const auto fault = consensus::fault_of(members); !fault.empty())
    return fail(ErrorCode::usage, fmt::format("[cluster] members: {}", fault));
  return members;
}

ClusterId cluster_id_of(const std::string& name) {
  return Digest::from_hex(name).value_or(xxh3_128(std::as_bytes(std::span(name)), 1));
}

Result<std::unique_ptr<ClusterServices>> ClusterServices::make(const NodeConfig& config, const Manifest* manifest) {
  if (config.cluster_node == 0) {
    std::unique_ptr<ClusterServices> alone(new ClusterServices(1, {{.id = 1, .address = {}}}));
    alone->is_standalone_ = true;
    alone->bootstrap_ = true;
    return alone;
  }
  auto members = LOCKSTEP_TRY(parse_members(config.cluster_members));
  if (consensus::find_member(members, config.cluster_node) == nullptr)
    return fail(ErrorCode::usage, fmt::format("[cluster] node {} is not listed in members", config.cluster_node));
  auto key = LOCKSTEP_TRY(read_cluster_key(config.cluster_key));
  auto credentials = LOCKSTEP_TRY(load_credentials(config));
  std::unique_ptr<ClusterServices> member(new ClusterServices(config.cluster_node, std::move(members)));
  member->bootstrap_ = config.cluster_bootstrap;
  member->join_ = config.cluster_join;
  member->manifest_ = manifest;
  member->cluster_id_ = cluster_id_of(config.cluster_name);
  member->key_ = std::move(key);
  member->credentials_ = std::move(credentials);
  return member;
}

RecoveryOptions ClusterServices::recovery_options(const NodeConfig& config) const {
  RecoveryOptions options;
  options.directory = config.data;
  if (is_standalone_) return options;
  options.cluster_id = cluster_id_;
  options.replica_id = config.cluster_node;
  options.cluster = true;
  options.joins = join_;
  return options;
}

Result<void> ClusterServices::read_log(Disk& disk, const Recovered& recovered,
                                       const std::optional<SnapshotManifest>& snapshot, bool is_unlisted,
                                       std::vector<consensus::Entry> saved) {
  if (is_standalone_) {
    start_log_at_end(recovered);
    return Result<void>{};
  }
  const std::string& directory = recovered.directory;
  const HardState& state = recovered.hard_state.value();
  std::optional<SnapshotManifest> listed = is_unlisted ? std::nullopt : snapshot;
  if (is_unlisted && state.snapshot_index != 0)
    listed = LOCKSTEP_TRY(read_snapshot_manifest(disk, directory + "/" + snapshot_name(state.snapshot_index)));
  stored_ =
      LOCKSTEP_TRY(read_stored_log(disk, directory, state, listed, recovered.scanned_from_index, std::move(saved)));
  if (snapshot) stored_.commit_index = std::max(stored_.commit_index, snapshot->index);
  if (bootstrap_ && !is_initial_member())
    log(LogLevel::warning, "cluster",
        "[cluster] bootstrap is still set although the cluster exists; remove it, so that members whose disks are "
        "erased cannot create a second cluster");
  return check_log(directory);
}

/// Treats the whole journal as committed and compacted. It may have been cut from the journal of another cluster, so
/// its terms and memberships do not matter.
void ClusterServices::start_log_at_end(const Recovered& recovered) {
  const HardState& state = recovered.hard_state.value();
  members_[0].id = self_ = state.node_id();
  stored_.commit_index = recovered.position.index;
  stored_.state.vote.term = std::max<consensus::Term>(state.term, 1);
  if (stored_.commit_index == 0) return;
  // The engine needs the last entry as well as a snapshot of it.
  stored_.state.first_index = stored_.commit_index;
  stored_.state.entries = {consensus::no_op_entry(stored_.state.vote.term)};
  stored_.state.snapshot = consensus::Snapshot{{stored_.commit_index, stored_.state.vote.term, 1, members_}, {}};
}

/// Fails if the log has no membership, unless `bootstrap` or `join` is configured. This node need not be a member.
Result<void> ClusterServices::check_log(const std::string& directory) const {
  if (bootstrap_ || join_ || MembershipHistory(stored_.state).newest() != nullptr) return {};
  return fail(ErrorCode::usage,
              fmt::format("{}: the data directory is empty; to create a cluster, set [cluster] bootstrap = true on "
                          "each initial member; to join one, set join = true and run `lockstep cluster add`; a member "
                          "that lost its disk must use a new ID, because its votes are lost",
                          directory));
}

std::optional<std::int64_t> ClusterServices::certificate_expiry_s() const {
  return credentials_ ? std::optional(credentials_->expiry_s()) : std::nullopt;
}

Result<void> ClusterServices::join(const NodeConfig& config, const Parts& parts) {
  const bool awaits_secret = is_initial_member() && !is_bootstrapping();
  if (is_bootstrapping()) {
    const consensus::HardVote vote = stored_.state.vote;
    stored_.state = consensus::bootstrap_state(members_);
    if (vote.term > stored_.state.vote.term) stored_.state.vote = vote;
  }

  // An empty log has no membership, so use the configured addresses to reach the leader.
  const MembershipHistory history(stored_.state);
  const consensus::Membership& newest = history.newest() == nullptr ? members_ : history.newest()->membership;
  std::vector<PeerAddress> peers = peer_addresses(history, self_).peers;
  for (const consensus::Member& member : members_)
    if (history.newest() == nullptr && member.id != self_)
      peers.push_back({member.id, parse_endpoint(member.address).value(), false});
  LOCKSTEP_TRY(open_mesh(config, parts.network, parts.hello, std::move(peers)));

  parts.sequencer.set_sequencing(false);
  std::vector<consensus::NodeId> voters;
  for (const consensus::Member& member : newest)
    if (member.role == consensus::MemberRole::voter) voters.push_back(member.id);
  engine_ = LOCKSTEP_TRY(make_engine(config, *consensus::find_member(members_, self_)));
  changer_.emplace(self_);

  Replicator::Options options = parts.options;
  if (awaits_secret) options.initial_members = members_;
  replicator_ = std::make_unique<Replicator>(Dependencies{.self = self_,
                                                          .engine = *engine_,
                                                          .writer = parts.writer,
                                                          .pool = parts.pool,
                                                          .no_ops = no_ops_,
                                                          .sequencer = parts.sequencer,
                                                          .clock = parts.clock,
                                                          .peers = *mesh_,
                                                          .disk = parts.disk,
                                                          .directory = config.data,
                                                          .leadership = leadership_,
                                                          .agreement = CheckpointAgreement(self_, std::move(voters)),
                                                          .snapshots = parts.snapshots,
                                                          .is_log_only = parts.is_log_only,
                                                          .is_standalone = is_standalone_},
                                             *changer_, std::move(stored_.state), parts.committed, options);
  return {};
}

Result<void> ClusterServices::open_mesh(const NodeConfig& config, io::Network& network, const PeerHello& hello,
                                        std::vector<PeerAddress> peers) {
  PeerMesh::Options options;

  options.manifest = manifest_;
  options.hello = hello;
  options.hello.cluster_id = cluster_id_;
  options.hello.node = self_;
  options.hello.build = own_build();
  options.hello.libm = libm_fingerprint();
  options.hello.upgrades = config.cluster_upgrade ? 1 : 0;
  options.hello.durability = std::to_underlying(config.durability);
  options.hello.batch_buffers = config.batch_buffers;
  options.hello.max_batch_bytes = config.max_batch_bytes;

  options.key = key_;
  options.hash_secret = hash_secret_;
  options.is_initial_member = is_initial_member();
  options.configured = members_;
  options.directory = &leadership_.members;
  options.peers = std::move(peers);
  options.max_batch_bytes = config.max_batch_bytes;
  options.max_output_bytes = std::max(options.max_output_bytes, config.batch_buffers * options.max_batch_bytes);
  options.draw_nonce = fill_random;

  if (credentials_) tls_ = std::make_unique<io::TlsNetwork>(network, *credentials_);
  mesh_ = std::make_unique<PeerMesh>(tls_ != nullptr ? *tls_ : network, std::move(options));
  if (is_standalone_) return {};

  const bool is_explicit = !config.cluster_listen.empty();
  const auto at = LOCKSTEP_TRY(
      parse_endpoint(is_explicit ? config.cluster_listen : consensus::find_member(members_, self_)->address));
  endpoint_ = LOCKSTEP_TRY(is_explicit ? mesh_->listen(at) : listen_as_advertised(*mesh_, at));
  return {};
}

/// Starts repairing a corrupt journal from peers. Connects to the members that the journal lists. An outdated list is
/// harmless, because the current leader connects to this node by itself.
Result<void> ClusterServices::repair(const NodeConfig& config, io::Network& network, Disk& disk, Recovered recovered,
                                     const PeerHello& hello) {
  auto log = LOCKSTEP_TRY(read_corrupt_log(disk, recovered.directory, recovered.hard_state.value()));
  if (log.members.empty()) log.members = members_;
  std::vector<PeerAddress> peers;
  for (const consensus::Member& member : log.members)
    if (const auto at = parse_endpoint(member.address); at && member.id != self_)
      peers.push_back({member.id, *at, member.role == consensus::MemberRole::voter});
  LOCKSTEP_TRY(open_mesh(config, network, hello, std::move(peers)));
  repair_ = std::make_unique<JournalRepair>(*mesh_, disk, std::move(recovered), std::move(log));
  return {};
}

}  // namespace lockstep::cluster
