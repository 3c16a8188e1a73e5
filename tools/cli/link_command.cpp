// SPDX-License-Identifier: Apache-2.0
// `cluster link`, which runs a Relay on real connections.

#include <fmt/format.h>
#include <poll.h>
#include <nlohmann/json.hpp>

#include <algorithm>
#include <deque>
#include <fstream>
#include <map>
#include <memory>
#include <random>
#include <set>
#include <sstream>
#include <thread>

#include "base/json_text.hpp"
#include "base/log.hpp"
#include "base/text.hpp"
#include "base/text_file.hpp"
#include "clients/cpp/relay.hpp"
#include "clients/cpp/socket.hpp"
#include "lockstep/async_client.hpp"
#include "server/host/signals.hpp"
#include "tools/cli/command_client.hpp"
#include "tools/cli/commands.hpp"
#include "tools/cli/connection_flags.hpp"
#include "tools/cli/monitoring_server.hpp"
#include "tools/cli/output.hpp"

namespace lockstep {
namespace {

struct LinkOptions {
  std::vector<std::string> groups;  ///< NAME=ADDRESSES
  ConnectionFlags connection;
  std::string monitoring;
  std::string ready_file;
  bool resumes = false;
  bool is_confirmed = false;
  bool json = false;
};

struct NamedGroup {
  std::string name;
  ClientOptions options;
};

/// Reads the token files.
Result<NamedGroup> parse_group(const ConnectionFlags& flags, const std::string& argument) {
  const std::string name = argument.substr(0, argument.find('='));
  if (name.size() + 1 >= argument.size() || !StringKeys<>::rule.contains(name))
    return fail(ErrorCode::usage,
                fmt::format("invalid group '{}'; use NAME=HOST:PORT,..., such as eu=eu1:7070,eu2:7070", argument));
  ClientOptions options = LOCKSTEP_TRY(flags.resolve(argument.substr(name.size() + 1), name));
  return NamedGroup{name, std::move(options)};
}

Result<std::vector<NamedGroup>> parse_groups(const LinkOptions& options) {
  constexpr std::size_t max_groups = 16;
  if (options.groups.size() > max_groups)
    return fail(ErrorCode::usage, fmt::format("one relay links at most {} groups; start several", max_groups));
  std::vector<NamedGroup> groups;
  std::vector<NodeAddress> nodes;
  for (const std::string& argument : options.groups) {
    NamedGroup group = LOCKSTEP_TRY(parse_group(options.connection, argument));
    std::vector<NodeAddress> own = group.options.others;
    own.push_back({group.options.host, group.options.port});
    if (std::ranges::count(groups, group.name, &NamedGroup::name) != 0 ||
        std::ranges::find_first_of(own, nodes) != own.end())
      return fail(ErrorCode::usage, fmt::format("'{}' repeats the name or an address of another group", argument));
    nodes.append_range(own);
    groups.push_back(std::move(group));
  }
  return groups;
}

/// Returns the token and the content of the TLS files, which change when the operator rotates a credential.
std::string credentials_of(const ClientSecurity& security) {
  std::ostringstream text;
  for (const std::string& path : {security.authority, security.certificate, security.key})
    if (!path.empty()) text << std::ifstream(path).rdbuf();
  return security.token + text.str();
}

/// Learns of a link's changes through a subscription.
class GroupConnection final : public RelayClient {
 public:
  GroupConnection(const ClientOptions& options, AsyncClient client)
      : credentials_(credentials_of(options.security)), client_(std::move(client)) {}

  ClientResult<std::uint64_t> send(wire::FrameKind kind, const Address& link, std::uint32_t message_type,
                                   std::span<const std::byte> payload) override {
    const auto sent = client_.send_encoded(kind, link, message_type, payload);
    if (!sent) {
      is_unusable_ |= sent.error().kind != ClientError::Kind::misuse;
      return sent;
    }
    subscribe_to(link);
    last_request_ = earlier_requests_ + *sent;
    pending_.insert(last_request_);
    return last_request_;
  }

  std::optional<AsyncClient::Completion> next_completion() override {
    if (!pending_.empty() && *pending_.begin() <= earlier_requests_)
      return AsyncClient::Completion{pending_.extract(pending_.begin()).value(),
                                     std::unexpected(ClientError{.message = "the relay is connecting again"})};
    auto done = client_.next_completion();
    if (!done) return done;
    done->request += earlier_requests_;
    pending_.erase(done->request);
    // A restored group is a new cluster. The link itself checks that its history fits.
    is_unusable_ |= !done->result && done->result.error().code == wire::WireError::wrong_cluster;
    return done;
  }

  /// Replaces the client if its credentials have changed, or after an error from which it cannot recover.
  void reload(const Result<NamedGroup>& group) {
    if (!group) return warn_once(group.error().message);
    std::string credentials = credentials_of(group->options.security);
    if (credentials == credentials_ && !is_unusable_) return;
    auto created = AsyncClient::create(group->options);
    if (!created) return warn_once(created.error().message);
    if (credentials != credentials_) log(LogLevel::info, "link", "reloaded the credentials for {}", group->name);
    credentials_ = std::move(credentials);
    client_ = std::move(*created);
    earlier_requests_ = last_request_;
    is_unusable_ = false;
    links_.clear();
    warning_.clear();
  }

  bool take_change(const Address& link) override { return std::exchange(links_[link].has_changed, false); }

  void process() {
    client_.process();
    while (const std::optional<SubscriptionItem> item = client_.next_item()) {
      for (auto& [address, link] : links_) {
        if (link.subscription != item->subscription) continue;
        link.has_changed = item->kind != SubscriptionItem::Kind::failed;
        if (!link.has_changed) link.subscription = 0;
      }
    }
  }
  [[nodiscard]] const AsyncClient& client() const { return client_; }

 private:
  struct WatchedLink {
    std::uint64_t subscription = 0;
    bool has_changed = false;
  };

  void subscribe_to(const Address& link) {
    std::uint64_t& subscription = links_[link].subscription;
    if (subscription == 0) subscription = client_.subscribe(link, "changes").value_or(0);
  }
  void warn_once(const std::string& problem) {
    if (warning_ != problem) log(LogLevel::warning, "link", "{}; keeping the previous credentials", problem);
    warning_ = problem;
  }

  std::string credentials_;
  AsyncClient client_;
  bool is_unusable_ = false;
  std::string warning_;
  std::uint64_t earlier_requests_ = 0;  // Of the clients that were replaced. Each client numbers its requests from 1.
  std::uint64_t last_request_ = 0;
  std::set<std::uint64_t> pending_;
  std::map<Address, WatchedLink> links_;
};

std::vector<Sample> link_samples(const std::vector<DirectionStatus>& directions) {
  using enum Sample::Kind;
  const client::Instant now = std::chrono::steady_clock::now();
  std::vector<Sample> samples;
  const auto add = [&](Sample::Kind kind, const char* name, const char* help, auto value_of) {
    for (const DirectionStatus& each : directions)
      samples.push_back(
          {kind, name, help, static_cast<double>(value_of(each)), {{"from", each.from}, {"to", each.to}}});
  };
  add(gauge, "lockstep_link_lag_seconds",
      "Age of the oldest call or outcome that may not have reached the destination.",
      [&](const auto& each) { return std::chrono::duration<double>(now - each.complete_at).count(); });
  add(gauge, "lockstep_link_diverged", "1 if the link has stopped, because the groups disagree about its history.",
      [](const auto& each) { return each.fault == DirectionStatus::Fault::diverged; });
  add(gauge, "lockstep_link_open_calls", "Calls of the source that await their outcome.",
      [](const auto& each) { return each.open_calls; });
  add(gauge, "lockstep_link_received_calls", "Calls that the destination has received since the link was created.",
      [](const auto& each) { return each.received_calls; });
  return samples;
}

class LinkCommand {
 public:
  explicit LinkCommand(const LinkOptions& options) : options_(options) {}

  Result<void> run() {
    const StopSignals signals;
    const BlockedSignals hangup{SIGHUP};
    client::Instant reload_at;
    Relay relay(LOCKSTEP_TRY(connect()), std::chrono::steady_clock::now(), std::random_device()());
    LOCKSTEP_TRY(report_status(relay));
    if (!options_.monitoring.empty()) LOCKSTEP_TRY(monitoring_.listen(options_.monitoring, "link"));
    for (client::Instant check_at;;) {
      for (GroupConnection& connection : connections_) connection.process();
      const client::Instant now = std::chrono::steady_clock::now();
      relay.poll(now);
      if (now >= check_at) {
        check_at = now + std::chrono::milliseconds(100);
        LOCKSTEP_TRY(report_status(relay));
        if (signals.wait(0)) break;
        if (hangup.wait(0) || now >= reload_at) {
          reload_at = now + std::chrono::seconds(1);
          for (std::size_t i = 0; i != connections_.size(); ++i)
            connections_[i].reload(parse_group(options_.connection, options_.groups[i]));
        }
      }
      wait(std::min(check_at, relay.deadline()));
    }
    log(LogLevel::info, "link", "stopped; open calls continue when a relay runs again");
    return {};
  }

 private:
  Result<std::vector<Relay::Group>> connect() {
    const std::vector<NamedGroup> named = LOCKSTEP_TRY(parse_groups(options_));
    std::vector<Relay::Group> groups;
    for (const auto& [name, made] : named) {
      auto client = AsyncClient::create(made);
      if (!client) return fail(ErrorCode::usage, fmt::format("{}: {}", name, client.error().message));
      groups.push_back({name, &connections_.emplace_back(made, std::move(*client))});
    }
    return groups;
  }

  void wait(client::Instant deadline) const {
    int timeout_ms = client::poll_timeout_ms(deadline);
    std::vector<pollfd> sockets;
    for (const GroupConnection& connection : connections_) {
      sockets.push_back({connection.client().descriptor(), POLLIN, 0});
      if (const int own_ms = connection.client().timeout_ms(); own_ms >= 0) timeout_ms = std::min(timeout_ms, own_ms);
    }
    if (timeout_ms != 0) ::poll(sockets.data(), sockets.size(), timeout_ms);
  }

  /// Logs what has changed since the last call. Fails if every group rejects the relay from its start.
  Result<void> report_status(const Relay& relay) {
    using Fault = DirectionStatus::Fault;
    std::vector<DirectionStatus> current;
    std::string problem = is_ready_ ? "" : "the relay is starting";
    for (std::size_t i = 0; i != relay.directions(); ++i) {
      const DirectionStatus& status = current.emplace_back(relay.status(i));
      if (status.fault != Fault::none) problem = status.problem;
      if (!reported_.empty() && status.fault != reported_[i].fault) log_change(status);
    }
    const auto is_rejected = [](const DirectionStatus& status) {
      return status.fault == Fault::misconfigured && !status.has_worked;
    };
    if (std::ranges::all_of(current, is_rejected)) return fail(ErrorCode::usage, current.front().problem);
    reported_ = current;
    monitoring_.publish({[current] { return link_samples(current); }, problem});
    if (is_ready_ || !std::ranges::all_of(current, &DirectionStatus::has_worked)) return {};
    is_ready_ = true;
    log(LogLevel::info, "link", "all groups are linked");
    return options_.ready_file.empty() ? Result<void>{} : write_text_file(options_.ready_file, "");
  }

  static void log_change(const DirectionStatus& status) {
    if (status.fault == DirectionStatus::Fault::none) {
      log(LogLevel::info, "link", "the link from {} to {} works again", status.from, status.to);
    } else if (status.fault == DirectionStatus::Fault::diverged) {
      log(LogLevel::error, "link", "the link from {} to {} has stopped: {}", status.from, status.to, status.problem);
    } else {
      log(LogLevel::warning, "link", "the link from {} to {} is waiting: {}", status.from, status.to, status.problem);
    }
  }

  const LinkOptions& options_;
  std::deque<GroupConnection> connections_;
  std::vector<DirectionStatus> reported_;
  bool is_ready_ = false;
  MonitoringServer monitoring_;
};

ClientResult<Reply> ask_link(CommandClient& client, wire::FrameKind kind, const Address& link,
                             std::uint32_t message_type, std::span<const std::byte> payload) {
  constexpr int max_attempts = 100;  // A running relay may use up the rate of the same principal.
  for (int attempt = 1;; ++attempt) {
    ClientResult<Reply> reply = client.ask({.kind = kind, .message_type = message_type}, link, payload);
    if (reply || reply.error().code != wire::WireError::rate_limited || attempt == max_attempts) return reply;
    std::this_thread::sleep_for(reply.error().retry_after);
  }
}

std::string link_key_text(std::uint64_t key, const flatbuffers::String* string_key) {
  return string_key != nullptr ? string_key->str() : std::to_string(key);
}

void print_doubts(const std::string& from, const std::string& to, const LinkResumption::Doubts& doubts, bool as_json) {
  nlohmann::json open = nlohmann::json::array();
  for (const auto& [number, call] : doubts.open)
    open.push_back({{"number", number},
                    {"seq", call->header()->seq()},
                    {"caller_key", link_key_text(call->header()->caller_key(), call->caller_string_key())},
                    {"callee_key", link_key_text(call->header()->callee_key(), call->callee_string_key())}});
  const auto range_json = [](const LinkResumption::Range& range) {
    return nlohmann::json{{"first", range.first}, {"count", range.size()}};
  };
  nlohmann::json lost_by_callee = nlohmann::json::array();
  for (const LinkResumption::Range& range : doubts.lost_by_callee) lost_by_callee.push_back(range_json(range));
  if (as_json)
    return print_json_line({{"schema", "lockstep.link.resume/1"},
                            {"from", from},
                            {"to", to},
                            {"lost_by_callee", lost_by_callee},
                            {"lost_by_caller", range_json(doubts.lost_by_caller)},
                            {"may_have_lost_more", doubts.may_have_lost_more},
                            {"in_doubt", open}});
  fmt::print("calls from {} to {}\n", from, to);
  for (const LinkResumption::Range& lost : doubts.lost_by_callee)
    fmt::print("  lost by the callee: numbers {} to {}; {} has their outcomes, but {} lacks their effects\n",
               lost.first, lost.last, from, to);
  if (const auto& lost = doubts.lost_by_caller; lost.size() != 0)
    fmt::print("  lost by the caller: numbers {} to {}; {} has run them, but {} no longer knows them\n", lost.first,
               lost.last, to, from);
  for (const nlohmann::json& call : open)
    fmt::print("  in doubt: number {}, made at seq {}, from key {} to key {}\n", json_text(call["number"]),
               json_text(call["seq"]), json_text(call["caller_key"]), json_text(call["callee_key"]));
  if (doubts.may_have_lost_more)
    fmt::print("  {} may have lost further calls before number {}, and reused their numbers; compare the journals\n",
               from, doubts.lost_by_caller.first);
  else if (doubts.lost_by_callee.size() + doubts.lost_by_caller.size() + open.size() == 0)
    fmt::print("  none is lost or in doubt\n");
}

Result<void> resume_links(const LinkOptions& options) {
  const std::vector<NamedGroup> named = LOCKSTEP_TRY(parse_groups(options));
  std::deque<CommandClient> clients;
  std::vector<LinkResumption::Group> groups;
  for (const auto& [name, made] : named) {
    auto client = CommandClient::create(made);
    if (!client) return fail(ErrorCode::incomplete, fmt::format("{}: {}", name, client.error().message));
    groups.push_back({name, std::bind_front(ask_link, std::ref(clients.emplace_back(std::move(*client))))});
  }
  bool has_stopped_link = false;
  for (auto first = groups.begin(); first != groups.end(); ++first) {
    for (auto second = first; second != groups.end(); ++second) {
      LinkResumption resumption(*first, *second);
      if (!LOCKSTEP_TRY(resumption.inspect())) continue;
      has_stopped_link = true;
      if (options.is_confirmed) LOCKSTEP_TRY(resumption.pause());
      print_doubts(first->name, second->name, resumption.doubts(0), options.json);
      if (first != second) print_doubts(second->name, first->name, resumption.doubts(1), options.json);
      // The groups forget the lost calls as they resume.
      if (std::fflush(stdout) != 0) return std::unexpected(system_error("write", "the list of calls", errno));
      if (!options.is_confirmed) continue;
      LOCKSTEP_TRY(resumption.resume());
      if (!options.json) fmt::print("the link between {} and {} has resumed\n", first->name, second->name);
    }
  }
  if (!has_stopped_link)
    return fail(
        ErrorCode::incomplete,
        "no link between these groups has stopped; if one should have, wait until a running relay reports that");
  if (!options.json)
    std::puts(
        options.is_confirmed
            ? "Correct the lost calls with requests of your own. End each call in doubt with `lockstep recover "
              "resolve`."
            : "Nothing has changed. To resume without running any of these calls, repeat the command with --confirm.");
  return {};
}

Result<void> link_command(const LinkOptions& options) {
  if (options.resumes) return resume_links(options);
  if (options.is_confirmed || options.json) return fail(ErrorCode::usage, "--confirm and --json need --resume");
  return LinkCommand(options).run();
}

}  // namespace

void add_link(cli::Command cluster) {
  auto options = std::make_shared<LinkOptions>();
  cli::Command command =
      cluster.add("link", "Relay the calls between groups", [options] { return conclude(link_command(*options)); });
  command.list("GROUP", &options->groups, "Name and client addresses of each group, such as eu=eu1:7070,eu2:7070")
      .required();
  options->connection.add_to(command);
  command.text("--monitoring", &options->monitoring, "Serve /metrics, /livez and /readyz at this HOST:PORT");
  command.flag("--resume", &options->resumes,
               "List the calls on which the groups of a stopped link disagree, and exit");
  command.flag("--confirm", &options->is_confirmed, "With --resume, also resume the link");
  command.json_flag(&options->json);
  command.text("--ready-file", &options->ready_file, "Create this file once all groups are linked").hidden();
  command.set_footer(
      "In --token-file and the --tls options, {group} stands for the name of each group. The relay reloads these "
      "files.\n"
      "Exit status: 0 done, or stopped by a signal; 2 usage error, or every group rejects the relay at its start;\n5 "
      "--resume found no stopped link, or could not finish; 7 system error.");
}

}  // namespace lockstep
