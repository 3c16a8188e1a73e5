// SPDX-License-Identifier: Apache-2.0
#include "base/child_process.hpp"

#include <doctest/doctest.h>
#include <fcntl.h>
#include <sys/mman.h>
#include <unistd.h>

#include <csignal>
#include <string>
#include <thread>

#include "base/descriptor.hpp"
#include "base/testing/results.hpp"

namespace lockstep::child_process_test {
namespace {

ChildOptions shell(const char* script) {
  return {.file = "sh", .arguments = {"sh", "-c", script}};
}

struct Pipe {
  Pipe() {
    int ends[2];
    REQUIRE(::pipe2(ends, O_CLOEXEC) == 0);
    read_end.reset(ends[0]);
    write_end.reset(ends[1]);
  }
  /// Returns when all processes have closed the write end.
  std::string read_all() {
    write_end.reset();
    std::string text;
    for (char byte = 0; ::read(read_end.get(), &byte, 1) == 1;) text += byte;
    return text;
  }

  Descriptor read_end;
  Descriptor write_end;
};

TEST_CASE("a child process reports its exit code or its signal once") {
  ChildProcess child = ChildProcess::start(shell("exit 3")).value();
  CHECK(child.wait().text() == "exited with status 3");
  CHECK(child.pid() == 0);
  CHECK(!child.poll());
  CHECK(ChildProcess::start(shell("kill -9 $$")).value().wait().shell_status() == 128 + SIGKILL);
}

TEST_CASE("a program that cannot be executed is an error") {
  CHECK(must_fail(ChildProcess::start({.file = "/nonexistent", .arguments = {"ghost"}})).message.contains("ghost"));
}

TEST_CASE("a child process gets its variables, and descriptors whose numbers are swapped") {
  Pipe first, second;
  const int one = first.write_end.get(), other = second.write_end.get();
  ChildOptions options = shell("echo $HOME > /proc/self/fd/$ONE");
  options.variables = {"HOME=overridden", "ONE=" + std::to_string(one)};
  options.descriptors = {{other, one}, {one, other}};
  CHECK(ChildProcess::start(options).value().wait().shell_status() == 0);
  CHECK(first.read_all().empty());
  CHECK(second.read_all() == "overridden\n");
}

TEST_CASE("a file that is not an executable is not run as a script") {
  const Descriptor file(::memfd_create("text", 0));
  REQUIRE(::write(file.get(), "exit 3\n", 7) == 7);
  const auto child =
      ChildProcess::start({.file = "/proc/self/fd/" + std::to_string(file.get()), .arguments = {"text"}});
  CHECK((!child && child.error().message.contains("ENOEXEC")));
}

TEST_CASE("a process group ends with its leader") {
  Pipe output;
  ChildOptions options = shell("(sleep 60; echo survived) &");
  options.descriptors = {{STDOUT_FILENO, output.write_end.get()}};
  options.own_process_group = true;
  CHECK(ChildProcess::start(options).value().wait().shell_status() == 0);
  CHECK(output.read_all().empty());
}

TEST_CASE("a child process dies with the thread that started it") {
  ChildProcess child;
  std::thread([&] { child = ChildProcess::start(shell("exec sleep 60")).value(); }).join();
  CHECK(child.wait().signal == SIGKILL);
}

}  // namespace
}  // namespace lockstep::child_process_test
