"""The steps of `wine-test`, and the machines that they run on."""
