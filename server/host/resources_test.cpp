// SPDX-License-Identifier: Apache-2.0
#include "server/host/resources.hpp"

#include <doctest/doctest.h>
#include <pthread.h>

#include <filesystem>
#include <fstream>
#include <map>

#include "base/temporary_directory.hpp"
#include "base/testing/results.hpp"
#include "server/config/thread_layout.hpp"

namespace lockstep::resources_test {

TEST_CASE("the lowest limit of a cgroup and its ancestors applies") {
  const std::string root = must(make_temporary_directory("lockstep-cgroup"));
  std::map<std::string, std::string> files;
  SUBCASE("version 2") {
    files = {{"mountinfo", "1 2 0:3 / " + root + "/fs rw shared:9 - cgroup2 cgroup2 rw"},
             {"cgroup", "0::/a/b"},
             {"fs/a/cpu.max", "250000 100000"},
             {"fs/a/b/cpu.max", "max 100000"},
             {"fs/a/memory.max", "9000"},
             {"fs/a/b/memory.max", "5000"},
             {"fs/a/memory.stat", "anon 3000"},
             {"fs/a/b/memory.stat", "anon 1000\nfile 3000\nshmem 200\nsock 30\nslab_reclaimable 500"},
             {"fs/pids.max", "70"}};
  }
  SUBCASE("version 1, with a subtree mounted in a container") {
    files = {{"mountinfo", "1 2 0:3 /a " + root + "/fs rw - cgroup cgroup rw,cpu,memory,pids"},
             {"cgroup", "3:cpuset:/c\n2:cpu,memory,pids:/a/b"},
             {"fs/cpu.cfs_quota_us", "-1"},
             {"fs/b/cpu.cfs_quota_us", "100000"},
             {"fs/b/cpu.cfs_period_us", "50000"},
             {"fs/memory.limit_in_bytes", "5000"},
             {"fs/memory.stat", "shmem 30\ntotal_cache 3000\ntotal_rss 1000\ntotal_shmem 230"},
             {"fs/b/pids.max", "70"}};
  }
  for (const auto& [name, text] : files) {
    const auto path = std::filesystem::path(root) / name;
    std::filesystem::create_directories(path.parent_path());
    std::ofstream(path) << text << "\n";
  }
  HostLimits limits{.cpus = {}, .cores = 64};
  apply_cgroup_limits(root, limits);
  const MemoryUse use = read_memory_use_in(cgroup_directories(root));
  std::filesystem::remove_all(root);
  CHECK(use.used_bytes == 1230);
  CHECK(use.limit_bytes == 5000);
  CHECK(limits.cores == 2);
  CHECK(limits.memory_bytes == 5000);
  CHECK(limits.threads == 70);
}

TEST_CASE("the automatic number of threads fits the cores, the memory and the thread limit") {
  CHECK(ThreadLayout({}, {.cpus = {}, .cores = 64}).executors() == 32);
  CHECK(ThreadLayout({}, {.cpus = {}, .cores = 16}).executors() == 10);
  CHECK(perimeter_count({}, {.cpus = {}, .cores = 7}) == 1);
  CHECK(perimeter_count({}, {.cpus = {}, .cores = 16}) == 4);
  CHECK(perimeter_count({}, {.cpus = {}, .cores = 64}) == 8);
  NodeConfig member;
  member.cluster_node = 1;
  HostLimits few_files{.cpus = {}, .cores = 8};
  few_files.open_files = 1024;
  CHECK(perimeter_count({}, few_files) == 1);
  CHECK(perimeter_count(member, few_files) == 2);
  CHECK(ThreadLayout({}, {.cpus = {}, .cores = 64, .memory_bytes = 512 << 20}).executors() == 6);
  CHECK(ThreadLayout({}, {.cpus = {}, .cores = 64, .threads = 64}).max_threads() == 32);
}

TEST_CASE("a node needs a minimum of memory") {
  NodeConfig config;
  check_error(fit_to_host(config, {.cpus = {}, .cores = 1, .memory_bytes = 95 << 20}), ErrorCode::usage, "96 MiB");
}

TEST_CASE("under a low thread limit, a node checks that it can start its threads") {
  NodeConfig config;
  const HostLimits host{.cpus = {}, .cores = 1, .threads = 64};
  CHECK(fit_to_host(config, host));

  // RLIMIT_NPROC does not apply to root. A stack that exceeds the address space stops new threads for every user.
  pthread_attr_t usual;
  pthread_attr_t oversized;
  REQUIRE(pthread_getattr_default_np(&usual) == 0);
  pthread_attr_init(&oversized);
  pthread_attr_setstacksize(&oversized, std::size_t{1} << 60U);
  REQUIRE(pthread_setattr_default_np(&oversized) == 0);
  const Result<void> fitted = fit_to_host(config, host);
  pthread_setattr_default_np(&usual);
  pthread_attr_destroy(&oversized);
  pthread_attr_destroy(&usual);
  check_error(fitted, ErrorCode::full, "raise ulimit -u");
}

}  // namespace lockstep::resources_test
