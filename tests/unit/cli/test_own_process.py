"""What the command does to start quickly reaches no program that only imports the package."""
import subprocess
import sys


def said_by(program: str) -> str:
    return subprocess.check_output([sys.executable, "-c", program], text=True, timeout=120)


def test_a_program_that_runs_a_command_keeps_its_interpreter() -> None:
    assert said_by("""if True:
        import gc
        before = gc.isenabled(), gc.get_freeze_count()
        from kudu_storage.cli.main import main
        try:
            main(["pbc", "--help"])
        except SystemExit:
            print((gc.isenabled(), gc.get_freeze_count()) == before)""").endswith("\nTrue\n")
