// SPDX-License-Identifier: Apache-2.0
#include "runtime/io/io_caps.hpp"

#include <linux/capability.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

#include <cerrno>
#include <cstddef>

#include "base/log.hpp"
#include "base/testing/skip.hpp"
#include "runtime/io/testing/test_support.hpp"

namespace lockstep::io_caps_test {

using namespace lockstep::io;
using namespace lockstep::io::test;

/// Runs `body` in a child process to isolate seccomp and capability changes. Returns its exit code, or 128 + signal.
int in_child(const std::function<int()>& body) {
  const pid_t child = ::fork();
  REQUIRE(child >= 0);
  if (child == 0) ::_exit(body());
  int status = 0;
  REQUIRE(::waitpid(child, &status, 0) == child);
  return WIFEXITED(status) ? WEXITSTATUS(status) : 128 + WTERMSIG(status);
}

/// Makes io_uring_setup fail with `error`, as container seccomp profiles do.
bool forbid_io_uring(int error) {
  const auto reply = SECCOMP_RET_ERRNO | (static_cast<std::uint32_t>(error) & SECCOMP_RET_DATA);
  sock_filter program[] = {
      {BPF_LD | BPF_W | BPF_ABS, 0, 0, offsetof(seccomp_data, nr)},
      {BPF_JMP | BPF_JEQ | BPF_K, 0, 1, __NR_io_uring_setup},
      {BPF_RET | BPF_K, 0, 0, reply},
      {BPF_RET | BPF_K, 0, 0, SECCOMP_RET_ALLOW},
  };
  const sock_fprog filter{4, program};
  return ::prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) == 0 && ::prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &filter) == 0;
}

/// Echoes one byte through the reactor. Avoids doctest macros because it runs in a child process.
bool echoes(Reactor& reactor) {
  const auto bound = reactor.network().listen({});
  if (!bound) return false;
  const Descriptor socket(::socket(AF_INET, SOCK_STREAM, 0));
  if (!try_connect(socket.get(), bound->port) || ::send(socket.get(), "x", 1, 0) != 1) return false;
  std::byte byte{};
  for (int i = 0; i < 1000; ++i) {
    reactor.run_once();
    for (const NetworkEvent& event : reactor.network().poll()) {
      if (event.kind == NetworkEventKind::sent) return ::recv(socket.get(), &byte, 1, 0) == 1 && byte == std::byte{'x'};
      if (event.kind != NetworkEventKind::received) continue;
      byte = event.data[0];
      reactor.network().send(event.connection, {&byte, 1});
    }
    reactor.wait(10'000'000);
  }
  return false;
}

bool drop_lock_capability() {
  __user_cap_header_struct header{_LINUX_CAPABILITY_VERSION_3, 0};
  __user_cap_data_struct data[2]{};
  if (::syscall(SYS_capget, &header, data) != 0) return false;
  data[CAP_IPC_LOCK / 32].effective &= ~(1u << (CAP_IPC_LOCK % 32));
  data[CAP_IPC_LOCK / 32].permitted &= ~(1u << (CAP_IPC_LOCK % 32));
  return ::syscall(SYS_capset, &header, data) == 0;
}

TEST_CASE("an io_uring setup error names the cause and the fix") {
  const Error seccomp = ring_unavailable(EPERM, {"6.18.44", 0, 2});
  CHECK(seccomp.code == ErrorCode::unsupported);
  CHECK(seccomp.message ==
        "io_uring unavailable: io_uring_setup: EPERM (Operation not permitted) [kernel 6.18.44, "
        "kernel.io_uring_disabled=0, Seccomp: 2] -> blocked by a seccomp profile (the default of Docker and "
        "Kubernetes). Fix: allow io_uring_setup, io_uring_enter and io_uring_register (--security-opt seccomp=...), or "
        "run with --io=epoll.");
  const Error sysctl = ring_unavailable(EPERM, {"6.6.0", 2, 0});
  CHECK(sysctl.message.contains("Fix: set kernel.io_uring_disabled=0"));
  // If both the sysctl and seccomp could be blocking io_uring, the message names the sysctl.
  CHECK(ring_unavailable(EPERM, {"6.6.0", 1, 2}).message.contains("sysctl"));
  CHECK(ring_unavailable(ENOSYS, {"5.0", -1, 0}).message.contains("absent"));
  CHECK(ring_unavailable(ENOSYS, {"6.1.0", -1, 2}).message.contains("seccomp"));
  CHECK(ring_unavailable(EINVAL, {"5.10", -1, 0}).message.contains("Linux 6.1"));
  CHECK(ring_unavailable(EPERM, {"6.6.0", 0, 0}).message.contains("security module"));
}

TEST_CASE("resource exhaustion does not trigger the epoll fallback") {
  CHECK(ring_unavailable(ENOMEM, {"6.18.44", 0, 0}).code == ErrorCode::full);
  CHECK(ring_unavailable(EMFILE, {"6.18.44", 0, 0}).code == ErrorCode::full);
}

TEST_CASE("when seccomp blocks io_uring, Backend::automatic uses epoll and Backend::uring fails") {
  for (const int error : {EPERM, ENOSYS}) {
    CAPTURE(error);
    const int result = in_child([error] {
      if (!forbid_io_uring(error)) return 1;
      const auto automatic = make_reactor(Backend::automatic);
      if (!automatic || (*automatic)->backend() != "epoll") return 2;
      if (!echoes(**automatic)) return 3;
      const auto insisted = make_reactor(Backend::uring);
      if (insisted || insisted.error().code != ErrorCode::unsupported) return 4;
      if (!insisted.error().message.contains("seccomp")) return 5;
      const auto rows = probe_io_uring();
      if (rows.size() != 1 || rows[0].good || rows[0].instead != "epoll") return 6;
      return 0;
    });
    CHECK(result == 0);
  }
}

TEST_CASE("io_uring works without CAP_IPC_LOCK and with a low RLIMIT_MEMLOCK") {
  if (!make_reactor(Backend::uring)) return report_skip("io_uring is unavailable");

  // Some kernels count all rings of a user against the limit. Root's other rings do not count, as it has CAP_IPC_LOCK.
  const Backend backend = ::geteuid() == 0 ? Backend::uring : Backend::automatic;
  if (backend == Backend::automatic) report_skip("without root, the test also accepts the fallback to epoll");

  const int result = in_child([backend] {
    if (!drop_lock_capability()) return 1;
    rlimit limit{};
    ::getrlimit(RLIMIT_MEMLOCK, &limit);
    limit.rlim_cur = 64 << 10;
    if (::setrlimit(RLIMIT_MEMLOCK, &limit) != 0) return 2;

    // Each later reactor needs the memory of the one before, as after a restart.
    for (int i = 0; i < 5; ++i) {
      const auto reactor = make_reactor(backend);
      if (!reactor) {
        log_line(LogLevel::error, "test", reactor.error().message);
        return 3;
      }
      if (!echoes(**reactor)) return 4;
    }
    return 0;
  });
  CHECK(result == 0);
}

TEST_CASE("every missing capability lists a fallback or a fix") {
  for (const Capability& row : probe_io_uring()) {
    CAPTURE(row.feature);
    CHECK(!row.here.empty());
    CHECK((row.good || !row.instead.empty() || !row.remedy.empty()));
  }
}

}  // namespace lockstep::io_caps_test
