// SPDX-License-Identifier: Apache-2.0
#include "tests/simulator/simulated_backup.hpp"

#include <unistd.h>

#include <algorithm>
#include <condition_variable>
#include <filesystem>
#include <fstream>
#include <mutex>
#include <sstream>
#include <thread>

#include "lockstep/detail/assert.hpp"

namespace lockstep::testing {

class SimulatedBackup::AgentClock final : public Clock {
 public:
  explicit AgentClock(SimulatedBackup& backup) : backup_(backup) {}
  std::int64_t real_ns() override {
    return backup_.members_.clock().real_ns() + backup_.conditions_.agent_clock_off_ns;
  }
  std::int64_t steady_ns() override { return backup_.members_.clock().steady_ns() * speed; }

 private:
  SimulatedBackup& backup_;
};

class SimulatedBackup::Worker final : public BackupWorker {
 public:
  explicit Worker(SimulatedBackup& backup) : backup_(backup) { backup_.workers_.push_back(this); }
  ~Worker() override {
    is_killed_ = true;
    while (wake_at_ns_) resume();
    std::erase(backup_.workers_, this);
  }

  void start(Job job) override {
    LOCKSTEP_ASSERT(!wake_at_ns_ && !result_, "a worker must run one job at a time");
    wake_at_ns_ = INT64_MIN;
    thread_ = std::jthread([this, work = std::move(job)] {
      await_turn(Turn::job);
      result_ = work();
      wake_at_ns_.reset();
      pass_turn(Turn::simulator);
    });
  }
  std::optional<Result<void>> take_result() override { return std::exchange(result_, std::nullopt); }

  [[nodiscard]] bool has_job() const { return wake_at_ns_.has_value(); }
  [[nodiscard]] bool is_due() const { return wake_at_ns_ && *wake_at_ns_ <= backup_.clock_->steady_ns(); }
  /// Runs the job until it sleeps or ends.
  void resume() {
    backup_.running_ = this;
    pass_turn(Turn::job);
    await_turn(Turn::simulator);
    backup_.running_ = nullptr;
  }
  /// Call from the job. Returns false if the process has been killed.
  bool sleep(std::int64_t duration_ns) {
    wake_at_ns_ = backup_.clock_->steady_ns() + duration_ns;
    pass_turn(Turn::simulator);
    await_turn(Turn::job);
    return !is_killed_;
  }

 private:
  enum class Turn { simulator, job };

  void pass_turn(Turn turn) {
    const std::lock_guard lock(mutex_);
    turn_ = turn;
    turn_changed_.notify_one();
  }
  void await_turn(Turn turn) {
    std::unique_lock lock(mutex_);
    turn_changed_.wait(lock, [&] { return turn_ == turn; });
  }

  SimulatedBackup& backup_;
  std::optional<std::int64_t> wake_at_ns_;  // Set while a job exists.
  std::optional<Result<void>> result_;
  bool is_killed_ = false;
  std::mutex mutex_;  // Guards turn_. The thread whose turn it is may use all other data.
  std::condition_variable turn_changed_;
  Turn turn_ = Turn::simulator;
  std::jthread thread_;
};

class SimulatedBackup::Store final : public BackupStore {
 public:
  explicit Store(SimulatedBackup& backup) : BackupStore("store"), backup_(backup) {}

  Result<std::vector<File>> list() override {
    LOCKSTEP_TRY(transfer(0));
    std::vector<File> files;
    for (const auto& [name, file] : backup_.files_) files.push_back({name, file.content.size(), file.stored_ns});
    LOCKSTEP_TRY(transfer(100 * files.size()));
    return files;
  }

  Result<void> put(const File& file, int source) override {
    std::string content(file.bytes, '\0');
    const ssize_t read = ::pread(source, content.data(), content.size(), 0);
    LOCKSTEP_ASSERT(read == std::ssize(content), "an object must have the size in its name");
    LOCKSTEP_TRY(transfer(content.size()));
    backup_.files_[file.name] = {std::move(content),
                                 backup_.members_.clock().real_ns() + backup_.conditions_.store_clock_off_ns};
    return transfer(0);
  }

  Result<std::string> fetch(const std::vector<std::string>& names, const std::string& scratch) override {
    LOCKSTEP_TRY(transfer(0));
    std::filesystem::remove_all(scratch);
    std::filesystem::create_directories(scratch);
    std::size_t bytes = 0;
    for (const std::string& name : names) {
      const auto found = backup_.files_.find(name);
      if (found == backup_.files_.end()) continue;
      std::ofstream(scratch + "/" + name) << found->second.content;
      bytes += found->second.content.size();
    }
    LOCKSTEP_TRY(transfer(bytes));
    return scratch;
  }

  Result<void> remove(const std::vector<std::string>& names) override {
    for (const std::string& name : names) {
      LOCKSTEP_TRY(transfer(0));
      if (backup_.files_.erase(name) == 0 || !backup_.after_removal_) continue;
      Worker* const job = std::exchange(backup_.running_, nullptr);  // The hook sees the store without faults.
      backup_.after_removal_(*BackupObject::parse(name));
      backup_.running_ = job;
    }
    return {};
  }

 private:
  Result<void> transfer(std::size_t bytes) {
    if (backup_.running_ == nullptr || backup_.transfer(backup_.conditions_.store_link, bytes)) return {};
    return fail(ErrorCode::io, "the store is unreachable");
  }

  SimulatedBackup& backup_;
};

SimulatedBackup::SimulatedBackup(SimulatedMembers& members, std::uint64_t seed, std::size_t agents,
                                 const BackupPolicy& policy, std::string scratch)
    : members_(members),
      random_(seed),
      policy_(policy),
      scratch_(std::move(scratch)),
      conditions_(faultless()),
      clock_(std::make_unique<AgentClock>(*this)),
      store_(std::make_unique<Store>(*this)),
      agents_(agents) {}

SimulatedBackup::~SimulatedBackup() = default;

SimulatedBackup::Conditions SimulatedBackup::faultless() const {
  return {.member_links = std::vector<Link>(members_.size()), .member_tokens = std::vector<int>(members_.size())};
}

BackupEnvironment SimulatedBackup::environment(std::size_t index) {
  BackupEnvironment environment{.clock = *clock_,
                                .store = *store_,
                                .members = {},
                                .get = std::bind_front(&SimulatedBackup::get, this),
                                .make_worker = [this] { return std::make_unique<Worker>(*this); },
                                .scratch = fmt::format("{}/agent{}", scratch_, index),
                                .writer = static_cast<std::uint16_t>(random_())};
  for (std::uint32_t member = 0; member != members_.size(); ++member)
    environment.members.push_back(fmt::format("node {}", member + 1));
  return environment;
}

void SimulatedBackup::start(std::size_t index) {
  agents_[index] = std::make_unique<BackupAgent>(environment(index), policy_);
}

void SimulatedBackup::step() {
  for (Worker* const worker : workers_)
    if (worker->is_due()) worker->resume();
  for (const auto& agent : agents_)
    if (agent != nullptr) agent->poll();
}

bool SimulatedBackup::is_transferring() const {
  return std::ranges::any_of(workers_, &Worker::has_job);
}

Result<void> SimulatedBackup::transfer(Link link, std::size_t bytes, std::int64_t timeout_ns) {
  const bool breaks = random_() % 200 < link.break_percent || link.break_percent == 100;
  const std::int64_t duration_ns =
      link.latency_ns + static_cast<std::int64_t>(bytes) * 1'000'000'000 / link.bytes_per_s;
  const bool times_out = link.latency_ns > timeout_ns;
  if (!running_->sleep(times_out ? timeout_ns : duration_ns))
    return fail(ErrorCode::incomplete, "the process was killed");
  if (breaks || times_out) return fail(ErrorCode::incomplete, breaks ? "the connection was reset" : "timed out");
  return {};
}

const std::string& SimulatedBackup::executable() {
  static const std::string bytes = [] {
    std::string text;
    for (int number = 0; text.size() < 10'000; ++number) text += std::to_string(number);
    return text;
  }();
  return bytes;
}

Result<std::string> SimulatedBackup::get(std::size_t member, const std::string& path, int timeout_ms) {
  const std::int64_t timeout_ns = std::int64_t{timeout_ms} * 1'000'000;
  LOCKSTEP_TRY(transfer(conditions_.member_links[member], 0, timeout_ns));
  const auto index = static_cast<std::uint32_t>(member);
  BackupSource* const source = members_.is_up(index) ? members_.at(index).node().backup_source() : nullptr;
  if (source == nullptr) return fail(ErrorCode::incomplete, "connection refused");
  if (conditions_.member_tokens[member] != conditions_.agent_token)
    return fail(ErrorCode::usage, "the node rejected the token");

  std::istringstream target(path);
  std::string endpoint;
  std::getline(target, endpoint, '?');
  std::map<std::string, std::string> parameters;
  for (std::string name; std::getline(target, name, '=');) std::getline(target, parameters[name], '&');
  Result<std::string> reply = endpoint == "/backup/executable"
                                  ? executable().substr(std::stoull(parameters["offset"]), 4096)
                                  : source->answer(endpoint, std::move(parameters));
  if (reply && endpoint == "/backup") {
    BackupOffer offer = BackupOffer::decode(*reply).value();
    offer.executables = {{.release = 1, .build = "aa", .bytes = executable().size(), .last_batch = UINT64_MAX}};
    reply = offer.encode();
  }
  LOCKSTEP_TRY(transfer(conditions_.member_links[member], reply.value_or("").size(), timeout_ns));
  return reply ? reply : fail(ErrorCode::incomplete, reply.error().message);
}

}  // namespace lockstep::testing
