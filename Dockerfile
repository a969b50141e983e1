# The image for the Kubernetes manifest in docs/operate/deploy.md.
FROM python:3.15-slim AS build
COPY . /source
RUN python -m venv /opt/huton && /opt/huton/bin/pip install --no-cache-dir '/source[s3,tls]'

FROM python:3.15-slim
COPY --from=build /opt/huton /opt/huton
RUN ln -s /opt/huton/bin/huton /usr/local/bin/huton \
    && useradd --uid 1000 --user-group huton \
    && install --directory --owner huton --group huton /data
USER 1000:1000
ENV HUTON_DATA_DIR=/data/huton
VOLUME /data
EXPOSE 7420 7421 7422
ENTRYPOINT ["huton"]
CMD ["agent"]
